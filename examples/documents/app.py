"""Creates the Flask application, its database, and the outbox and inbox in that database."""

from typing import Any

from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import DeclarativeBase, Session, sessionmaker

from holdfast.integrations.sqlalchemy import Database

from . import settings


class Base(DeclarativeBase):
    pass


app = Flask(__name__)
app.config.update(SQLALCHEMY_DATABASE_URI=settings.DATABASE_URL, MAX_CONTENT_LENGTH=1_000_000)
db = SQLAlchemy(app, model_class=Base)


class HandlerSession(db.session.session_factory.class_):  # type: ignore[misc, name-defined]
    """Becomes `db.session` during each call of a handler with `once=`, and has the same listeners."""

    get_bind = Session.get_bind  # Flask-SQLAlchemy would choose another connection than the call's.

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        db.session.registry.set(self)


with app.app_context():
    session_options: dict[str, Any] = db.session.session_factory.kw | {"bind": db.engine}
    database = Database(sessionmaker(class_=HandlerSession, **session_options), db.metadata)
