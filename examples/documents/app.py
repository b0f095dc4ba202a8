"""Creates the Flask application, its database, and the outbox and inbox in that database."""

from typing import Any, cast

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


class HandlerSession(Session):
    """Becomes `db.session` during each call of a handler with `once=`."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        db.session.registry.set(cast(Any, self))


with app.app_context():
    database = Database(sessionmaker(db.engine, class_=HandlerSession, query_cls=db.Query), db.metadata)
