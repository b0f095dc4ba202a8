"""A user's code passes strict mypy, which also finds the usual mistakes with a ``Database``."""

import os
import re
from pathlib import Path

from mypy import api as mypy

ROOT = Path(__file__).resolve().parents[2]
TUTORIAL = (ROOT / "docs/start/first-service.md").read_text()

SAMPLE = """
import math

from models import Base, OrderPlaced, database
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session, sessionmaker

import holdfast
from holdfast.integrations.sqlalchemy import Database

plain = Database(sessionmaker(create_engine("sqlite:///db")), Base.metadata, keep=math.inf)
bus = holdfast.connect_sync(lazy=True)
bus.include(plain)


@bus.subscriber("orders", group="billing", once=plain.inbox("ledger", keep="7d"))
def bill(order: OrderPlaced, db: Session) -> None:
    plain.put(db, "invoices", order, key=order.customer)
    plain.resend(db)


@holdfast.subscriber("orders", group="mail", once=database)
async def mail(order: OrderPlaced, db: AsyncSession) -> None:
    await database.put(db, "mails", order)
    database.put(db, "mails", order)  # wrong


Database(create_engine("sqlite:///db"), Base.metadata)  # wrong
bus.subscriber("orders", group="billing", once=True)  # wrong
"""


def test_strict_mypy_reports_only_the_mistakes(tmp_path):
    files = dict(re.findall(r"(?s)<!-- save: (\w+\.py) -->\n```python\n(.*?)```", TUTORIAL))
    assert "worker.py" in files
    for name, text in (files | {"sample.py": SAMPLE}).items():
        (tmp_path / name).write_text(text)
    cache = os.environ.get("MYPY_CACHE_DIR", str(ROOT / ".mypy_cache"))
    config = ["--config-file", str(ROOT / "pyproject.toml"), "--cache-dir", cache]
    told, trouble, _ = mypy.run([*config, "--strict", *map(str, tmp_path.glob("*.py"))])
    wrong = {("sample", str(n)) for n, line in enumerate(SAMPLE.splitlines(), 1) if "# wrong" in line}
    assert set(re.findall(r"(\w+)\.py:(\d+): error", told)) == wrong, told + trouble
