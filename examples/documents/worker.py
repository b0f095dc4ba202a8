"""Runs the steps of the pipeline, and relays the outbox: `holdfast run documents.worker:bus`."""

import json

from sqlalchemy import select
from sqlalchemy.orm import Session

import holdfast
from holdfast import Record, Retry

from . import settings, translator
from .app import app, database, db
from .events import Deadline, Job, PageJob, Ready
from .models import Document, Page, lock_document
from .parsing import parse_in_child

bus = holdfast.connect_sync(lazy=True, around=lambda _: app.app_context())
bus.include(database)  # The worker also publishes the outbox.


@bus.subscriber(
    "documents.queued",
    group="documents.parse",
    ordering="none",
    concurrency=4,
    fair_by="tenant",
    tenant_concurrency=2,
    timeout=60,
    retry=Retry(attempts=15),
    dead_letter="documents.dead",
)
def parse(job: Job) -> None:
    unparsed = {"id": job.document, "run": job.run, "pages_left": None}
    content = db.session.scalar(select(Document.content).filter_by(**unparsed))
    db.session.close()  # The slow work holds no connection.
    if content is None:
        return
    texts = parse_in_child(content, settings.PARSE_SECONDS)
    if document := lock_document(**unparsed):
        fan_out(document, texts)
        db.session.commit()


def fan_out(document: Document, texts: list[str]) -> None:
    key, run = document.id, document.run
    db.session.add_all(Page(document=key, run=run, number=n, text=text) for n, text in enumerate(texts))
    jobs = [PageJob(key, run, number) for number in range(len(texts))]
    database.put_many(db.session, "documents.pages", jobs, keys=[key] * len(jobs), headers=document.headers)
    document.pages_left = len(jobs)
    if not jobs:
        finish(document)  # No page's handler would finish an empty document.


@bus.subscriber(
    "documents.pages",
    group="documents.translate",
    ordering="none",
    concurrency=4,
    fair_by="tenant",
    rate_limit="20/s",
    timeout=60,
    retry=Retry(attempts=15),
    dead_letter="documents.dead",
)
def translate(job: PageJob) -> None:
    untranslated = {"document": job.document, "run": job.run, "number": job.number, "translation": None}
    text = db.session.scalar(select(Page.text).filter_by(**untranslated))
    db.session.close()
    if text is None:
        return
    translation = translator.translate(text)
    document = lock_document(id=job.document, run=job.run)
    page = db.session.scalar(select(Page).filter_by(**untranslated))
    if document and document.pages_left and page:
        page.translation = translation
        document.pages_left -= 1
        if document.pages_left == 0:
            finish(document)
        db.session.commit()


def finish(document: Document) -> None:
    """Join the pages of a locked document, and announce the result."""
    pages = db.session.scalars(select(Page).filter_by(document=document.id).order_by(Page.number)).all()
    document.translation = "\n".join(page.translation or "" for page in pages)
    document.first_ready_at = document.first_ready_at or bus.clock.now().timestamp()
    document.error = None
    database.put(db.session, "documents.ready", Ready(document.id, document.run, len(pages)), key=document.id)


@bus.subscriber("documents.ready", group="documents.bill", ordering="none", once=database, timeout=60)
def bill(ready: Ready, session: Session) -> None:
    if document := lock_document(id=ready.document):
        document.cents += ready.pages


@bus.subscriber("documents.dead", group="documents.mark-failed", ordering="none", once=database, timeout=60)
def mark_failed(job: Job, letter: Record, session: Session) -> None:
    errors = json.loads(letter.header_text("holdfast-dead-errors") or "[]")  # These are [time, text] pairs.
    document = lock_document(id=job.document, run=job.run)
    if document and document.status != "ready":
        document.error = errors[-1][1] if errors else "unknown"


@bus.subscriber("documents.queued", group="documents.start-timer", ordering="none", concurrency=4, timeout=60)
def start_timer(job: Job, record: Record) -> None:
    if job.run == 1:
        deadline = Deadline(job.document, at=record.timestamp + settings.DEADLINE)
        bus.publish_later("documents.due", deadline, key=job.document, at=deadline.at)


@bus.subscriber("documents.due", group="documents.check-deadline", ordering="none", once=database, timeout=60)
def check_deadline(deadline: Deadline, session: Session) -> None:
    document = lock_document(id=deadline.document, is_late=False)
    if document and (document.first_ready_at is None or document.first_ready_at > deadline.at.timestamp()):
        document.is_late = True
        database.put(session, "documents.late", deadline, key=document.id)


@bus.subscriber("documents.deleted", group="documents.erase", ordering="none", batch=1_000, max_wait=1)
def erase(ids: list[str]) -> None:
    bus.erase("documents.*", ids)
