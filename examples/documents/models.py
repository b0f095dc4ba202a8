"""Declares the tables, which hold the state of the pipeline."""

from sqlalchemy import Double, update
from sqlalchemy.orm import Mapped, mapped_column

from .app import Base, db

#: All reprocessing counts as one tenant, so it does not starve any customer's new uploads.
REPROCESSING = {"tenant": "(reprocessing)"}


class Document(Base):
    __tablename__ = "documents"

    id: Mapped[str] = mapped_column(primary_key=True)
    customer: Mapped[str] = mapped_column(index=True)
    content: Mapped[bytes] = mapped_column(deferred=True)
    run: Mapped[int] = mapped_column(default=1)  # Each reprocessing adds one.
    pages_left: Mapped[int | None]  # This is None until the run has parsed the document.
    error: Mapped[str | None]
    translation: Mapped[str | None] = mapped_column(deferred=True)
    first_ready_at: Mapped[float | None] = mapped_column(Double)  # This is a Unix time.
    is_late: Mapped[bool] = mapped_column(default=False)
    cents: Mapped[int] = mapped_column(default=0)

    @property
    def status(self) -> str:
        if self.pages_left == 0:
            return "ready"
        return "working" if self.error is None else "failed"

    @property
    def headers(self) -> dict[str, str]:
        return {"tenant": self.customer} if self.run == 1 else REPROCESSING


class Page(Base):
    __tablename__ = "pages"

    document: Mapped[str] = mapped_column(primary_key=True)
    run: Mapped[int] = mapped_column(primary_key=True)
    number: Mapped[int] = mapped_column(primary_key=True)
    text: Mapped[str]
    translation: Mapped[str | None]


def lock_document(**columns: object) -> Document | None:
    """Lock the document with these values until the commit, and return it. Return None if there is none."""
    # SQLite ignores SELECT FOR UPDATE, but an UPDATE that changes nothing locks in both databases.
    touch = update(Document).filter_by(**columns).values(run=Document.run).returning(Document)
    return db.session.scalar(touch, execution_options={"populate_existing": True})
