"""Declares the events. They name a document, whose content stays in the database."""

from dataclasses import dataclass
from datetime import datetime


@dataclass
class Job:
    document: str
    run: int


@dataclass
class PageJob(Job):
    number: int


@dataclass
class Ready(Job):
    pages: int


@dataclass
class Deadline:
    document: str
    at: datetime
