"""A type checker reports a forgotten ``await`` only if the call is declared to return a coroutine."""

import ast
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

PROGRAM = """
# mypy: enable-error-code="truthy-bool"
from psycopg import AsyncConnection
from sqlalchemy.ext.asyncio import AsyncSession
from holdfast import Record, inbox, outbox

async def alchemy(db: AsyncSession, r: Record, i: inbox.SqlAlchemyInbox, o: outbox.SqlAlchemyOutbox) -> None:
{calls}
async def plain(db: AsyncConnection, r: Record, i: inbox.PostgresInbox, o: outbox.PostgresOutbox) -> None:
{calls}
""".format(
    calls="""
    o.create(db)  # forgotten
    o.put(db, "t", b"")  # forgotten
    o.resend(db)  # forgotten
    i.create(db)  # forgotten
    i.begin(db, r)  # forgotten
    i.prune(db, {})  # forgotten
    if i.begin(db, r):  # forgotten; only truthy-bool reports this line, which therefore raises
        await o.put(db, "t", b"")
    if await i.begin(db, r):
        pass
"""
)


def test_no_overload_returns_a_mere_awaitable():
    sources = [path.read_text() for path in (ROOT / "holdfast").rglob("*.py")]
    returns = [
        ast.unparse(node.returns)
        for source in sources
        if "@overload" in source
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.FunctionDef) and "overload" in map(ast.unparse, node.decorator_list)
    ]
    assert any("Coroutine" in each for each in returns)
    assert not [each for each in returns if "Awaitable" in each]


def test_mypy_reports_each_forgotten_await(tmp_path):
    (tmp_path / "app.py").write_text(PROGRAM)
    command = [sys.executable, "-m", "mypy", tmp_path / "app.py"]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    reported = {int(line.split(":")[1]) for line in output.splitlines() if ": error:" in line}
    forgotten = {number for number, line in enumerate(PROGRAM.splitlines(), 1) if "# forgotten" in line}
    assert reported == forgotten, output
