"""Serves the HTTP API: `flask --app documents.web run`. The views need only the database, and no broker."""

from uuid import uuid4

from flask import request
from flask.typing import ResponseReturnValue
from sqlalchemy import delete, select, update

from .app import app, database, db
from .events import Job
from .models import REPROCESSING, Document, Page

__all__ = ["app"]

#: A transaction changes at most this many documents, so that the handlers never wait long for its locks.
BATCH = 1_000


@app.post("/customers/<customer>/documents")
def upload(customer: str) -> ResponseReturnValue:
    key = uuid4().hex
    document = Document(id=key, run=1, customer=customer, content=request.get_data())
    db.session.add(document)
    database.put(db.session, "documents.queued", Job(key, run=1), key=key, headers=document.headers)
    db.session.commit()
    return {"id": key}, 202


@app.get("/documents/<key>")
def show(key: str) -> ResponseReturnValue:
    document = db.get_or_404(Document, key)
    fields = ("status", "pages_left", "error", "translation", "is_late", "cents")
    return {name: getattr(document, name) for name in fields}


@app.post("/reprocess")
def reprocess() -> ResponseReturnValue:
    batch, last = select(Document.id).order_by(Document.id).limit(BATCH), ""
    restart = update(Document).values(run=Document.run + 1, pages_left=None, error=None)
    while ids := db.session.scalars(batch.where(Document.id > last)).all():
        rows = db.session.execute(restart.where(Document.id.in_(ids)).returning(Document.id, Document.run))
        jobs = [Job(key, run) for key, run in rows]
        keys = [job.document for job in jobs]
        db.session.execute(delete(Page).where(Page.document.in_(keys)))
        database.put_many(db.session, "documents.queued", jobs, keys=keys, headers=REPROCESSING)
        db.session.commit()
        last = ids[-1]
    return "", 202


@app.delete("/customers/<customer>")
def delete_customer(customer: str) -> ResponseReturnValue:
    outbox = db.metadata.tables["holdfast_outbox"]
    while ids := db.session.scalars(select(Document.id).filter_by(customer=customer).limit(BATCH)).all():
        # The documents go first, because that waits for the handlers that are adding pages and events.
        db.session.execute(delete(Document).where(Document.id.in_(ids)))
        db.session.execute(delete(Page).where(Page.document.in_(ids)))
        db.session.execute(delete(outbox).where(outbox.c.rkey.in_([each.encode() for each in ids])))
        database.put_many(db.session, "documents.deleted", ids)
        db.session.commit()
    return "", 202


@app.cli.command("create-tables")
def create_tables() -> None:
    """Create the application's tables, the outbox and the inbox."""
    db.create_all()
