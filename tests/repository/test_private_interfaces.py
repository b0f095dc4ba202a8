"""The list of private interfaces is current, and asyncio has the fields whose loss would raise no error."""

import asyncio
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/contribute/private-interfaces.md").read_text()


def test_the_listed_modules_and_tests_exist():
    paths = re.findall(r"`(\w+/[\w/.]+)`", PAGE)
    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_every_module_that_reaches_into_grpcio_is_listed():
    modules = [path for folder in ("holdfast/client", "rpc") for path in (ROOT / folder).rglob("*.py")]
    users = [path.relative_to(ROOT).as_posix() for path in modules if "grpc._cython" in path.read_text()]
    assert users
    assert [path for path in users if f"`{path}`" not in PAGE] == []


async def test_asyncio_has_the_fields_that_the_client_uses():
    assert asyncio.current_task()._log_destroy_pending is True
    future = asyncio.get_running_loop().create_future()
    future.set_exception(ValueError())
    assert future._exception is future.exception()
