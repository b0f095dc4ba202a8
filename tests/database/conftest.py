"""Gives each test an empty database, for each kind of session and driver."""

from importlib.util import find_spec

import pytest

from holdfast.chaos.postgres import MISSING, Postgres, find

#: The extra `slow-tests` has asyncpg. tests/repository/test_dependencies.py runs these tests with psycopg2.
OPTIONAL = [pytest.param(name, marks=pytest.mark.slow) for name in ("asyncpg", "psycopg2") if find_spec(name)]
POSTGRES_DRIVERS = ["psycopg_async", "psycopg", *OPTIONAL]


@pytest.fixture(scope="package")
def postgres():
    if find() is None:
        pytest.skip(MISSING)
    with Postgres(tcp=True) as server:
        yield server


@pytest.fixture(params=[*POSTGRES_DRIVERS, "aiosqlite", "pysqlite"])
def driver(request):
    return request.param


@pytest.fixture
def url(driver, request, tmp_path):
    if "sqlite" in driver:
        return f"sqlite+{driver}:///{tmp_path}/db"
    return request.getfixturevalue("postgres").url.replace("psycopg", driver)


@pytest.fixture
def site(url):
    from tests.database.site import Site

    made = Site(url)
    yield made
    made.plain.dispose()
