"""``python -m benchmarks web-process``: measures what an outbox adds to the start of a web process.

Each program commits one row to SQLite, with or without an event. Django's program loads its WSGI application
and answers one request, as under gunicorn. A figure is the difference between the lowest values of several
runs. All modules are compiled beforehand, as in an installed package.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from benchmarks.options import Option, parse_options
from benchmarks.usage import memory
from holdfast.chaos import released

_DJANGO = """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection, transaction
from django.http import HttpResponse
from django.urls import path

apps = ["holdfast.integrations.django", "holdfast.integrations.django.tables"] if WITH_OUTBOX else []
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(
    INSTALLED_APPS=["django.contrib.contenttypes", *apps], DATABASES={"default": database}, HOLDFAST={},
    ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"],
)
application = get_wsgi_application()
from django.contrib.contenttypes.models import ContentType
if WITH_OUTBOX:
    from holdfast.integrations.django import publish
    from holdfast.integrations.django.tables.models import Outbox
with connection.schema_editor() as editor:
    for model in (ContentType, Outbox) if WITH_OUTBOX else (ContentType,):
        editor.create_model(model)

@transaction.atomic
def place(request):
    ContentType.objects.create(app_label="shop", model="order")
    if WITH_OUTBOX:
        publish("orders", {"cents": 1250}, key="ada")
    return HttpResponse()

urlpatterns = [path("", place)]
request = {"REQUEST_METHOD": "POST", "wsgi.input": sys.stdin.buffer, "SERVER_NAME": "shop", "SERVER_PORT": 80}
assert application(request, lambda *_: None).status_code == 200
events = Outbox.objects.count() if WITH_OUTBOX else 0
"""
_SQLALCHEMY = """
import sqlalchemy as sa
from sqlalchemy.orm import sessionmaker

engine, metadata = sa.create_engine("sqlite://"), sa.MetaData()
orders, sessions = sa.Table("orders", metadata, sa.Column("cents", sa.Integer)), sessionmaker(engine)
if WITH_OUTBOX:
    from holdfast.integrations.sqlalchemy import Database
    database = Database(sessions, metadata)
metadata.create_all(engine)
with sessions.begin() as db:
    db.execute(orders.insert().values(cents=1250))
    if WITH_OUTBOX:
        database.put(db, "orders", {"cents": 1250}, key="ada")
    events = db.scalar(sa.text("SELECT count(*) FROM holdfast_outbox")) if WITH_OUTBOX else 0
"""
_REPORT = """
assert events == WITH_OUTBOX
import json, time
print(json.dumps([time.process_time(), list(sys.modules)]), flush=True)
sys.stdin.read()
"""
PROGRAMS = {"Django": _DJANGO, "SQLAlchemy": _SQLALCHEMY}


class Weight(NamedTuple):
    """Holds a process's processor time, its resident memory, and the names of its modules."""

    seconds: float
    megabytes: float
    modules: list[str]


def weigh(program: str, *, with_outbox: bool, variables: Mapping[str, str]) -> Weight:
    """Run a program in a new interpreter, and measure it at its end."""
    command = [sys.executable, "-c", f"import sys\nWITH_OUTBOX = {with_outbox}\n{program}{_REPORT}"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, env={**os.environ, **variables}) as process:
        assert process.stdout is not None
        seconds, modules = json.loads(process.stdout.readline())
        return Weight(seconds, memory([process.pid])[0] / 1e6, modules)


OPTIONS = (Option("--rounds", 7, quick=1),)


def main(arguments: Sequence[str] | None = None) -> None:
    """Print what each outbox adds, with this checkout and with the last release."""
    options = parse_options(__doc__, OPTIONS, arguments)
    trees = {"release": released.source(released.LAST_RELEASE), "this checkout": Path(__file__).parents[1]}
    with tempfile.TemporaryDirectory() as cache:
        compiling = {"PYTHONPYCACHEPREFIX": cache, "PYTHONDONTWRITEBYTECODE": ""}
        variants = {"bare": compiling} | {
            name: compiling | released.environment(tree) for name, tree in trees.items()
        }
        for framework, program in PROGRAMS.items():
            runs: dict[str, list[Weight]] = {name: [] for name in variants}
            for _ in range(options.rounds + 1):  # The first round compiles the modules.
                for name, variables in variants.items():
                    runs[name].append(weigh(program, with_outbox=name != "bare", variables=variables))
            seconds = {name: min(run.seconds for run in its[1:]) for name, its in runs.items()}
            megabytes = {name: min(run.megabytes for run in its[1:]) for name, its in runs.items()}
            for name in trees:
                modules = runs[name][-1].modules
                print(
                    f"{framework:11}{name:14} +{seconds[name] - seconds['bare']:.3f} s "
                    f"+{megabytes[name] - megabytes['bare']:4.1f} MB "
                    f"{sum(each.startswith('holdfast') for each in modules):4} modules of Holdfast, "
                    f"{'with' if 'grpc' in modules else 'without'} gRPC"
                )


if __name__ == "__main__":
    main()
