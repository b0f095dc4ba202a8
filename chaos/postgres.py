"""A real PostgreSQL of our own, to be killed, started again, or replaced by its replica.

The server is Debian's (``scripts/postgres.sh`` installs it) or whatever is on
the path. It keeps its data in a temporary directory, listens on a Unix socket
there (and on the loopback interface when asked to), fsyncs, and ends with the program that started it.
"""

from __future__ import annotations

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path
from types import TracebackType
from typing import Self

from holdfast.chaos.keeper import Keeper
from holdfast.chaos.ports import free_ports
from holdfast.errors import DeadlineExceededError, InternalError

#: Said where one is needed and there is none.
MISSING = "no PostgreSQL; scripts/postgres.sh installs it"

_USER = "holdfast"
_PORT = 5432
#: It refuses to run as root.
_UNPRIVILEGED = ("postgres", "nobody")


def find() -> Path | None:
    """The folder with the newest ``initdb`` and ``postgres``; None: there is none."""
    folders = [path.parent for path in Path("/usr/lib/postgresql").glob("*/bin/postgres")]
    folders.sort(key=lambda path: [int(part) for part in path.parent.name.split(".") if part.isdigit()])
    on_path = shutil.which("postgres")
    if on_path is not None:
        folders.insert(0, Path(on_path).resolve().parent)
    return next((path for path in reversed(folders) if (path / "initdb").exists()), None)


class Postgres:
    """One server; a context manager that starts it, and removes it with its data.

    Args:
        tcp: listen on a free port of 127.0.0.1, too.

    Raises:
        InternalError: there is no PostgreSQL, or it does not start; the message has its log.
    """

    def __init__(self, *, tcp: bool = False) -> None:
        found = find()
        if found is None:
            raise InternalError(MISSING)
        self._bin = found
        self._host, self._port = ("127.0.0.1", free_ports(1)[0]) if tcp else ("", _PORT)
        self._keeper = Keeper()
        self._process: subprocess.Popen[bytes] | None = None
        self._replica: Postgres | None = None
        # Short: the path of a Unix socket has about a hundred characters.
        self._home = Path(tempfile.mkdtemp(prefix="hf-pg-", dir="/tmp"))
        #: Goes before the server's commands, and runs them in its place as an unprivileged user.
        self._prefix: list[str] = []
        if os.geteuid() == 0:
            owner = _unprivileged()
            os.chown(self._home, owner.pw_uid, owner.pw_gid)
            # With the argument `user`, subprocess would fork, and gRPC's fork handlers can abort the child.
            self._prefix = ["setpriv", f"--reuid={owner.pw_uid}", f"--regid={owner.pw_gid}", "--clear-groups"]

    @property
    def dsn(self) -> str:
        """How to connect, as libpq takes it."""
        return f"host={self._home} port={self._port} user={_USER} dbname=postgres"

    @property
    def tcp_dsn(self) -> str:
        """The same over TCP."""
        return f"host={self._host} port={self._port} user={_USER} dbname=postgres"

    @property
    def url(self) -> str:
        """The same for SQLAlchemy with psycopg."""
        return f"postgresql+psycopg://{_USER}@/postgres?host={self._home}&port={self._port}"

    def __enter__(self) -> Self:
        try:
            self._run("initdb", "-D", "data", "-U", _USER, "-A", "trust", "-E", "UTF8", "--no-locale", "-N")
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def start(self, timeout: float = 60.0) -> None:
        """Start it, and wait until it takes connections.

        Raises:
            DeadlineExceededError: it did not within ``timeout`` seconds.
        """
        deadline = time.monotonic() + timeout
        while True:
            if self._process is None or self._process.poll() is not None:
                # After a kill the remains of the old one may stand in the way for a moment.
                self._launch()
            ready = [str(self._bin / "pg_isready"), "-q", "-h", str(self._home), "-p", str(self._port)]
            if subprocess.run(ready, check=False).returncode == 0:
                return
            if time.monotonic() > deadline:
                raise DeadlineExceededError(f"PostgreSQL did not start:\n{self._log()}")
            time.sleep(0.05)

    def kill(self) -> None:
        """SIGKILL: what was not fsynced by then was never promised."""
        if self._process is not None:
            self._process.kill()
            self._process.wait(30)
            self._keeper.keep([])

    def start_replica(self) -> None:
        """Start an asynchronous streaming replica, which ends with this server."""
        self._replica = replica = Postgres()
        replica._run("pg_basebackup", "-d", self.dsn, "-D", "data", "-R", "-N", "-c", "fast")
        replica.start()
        # A replica takes connections before it streams. Until then, it would miss the WAL that its primary
        # writes when it shuts down.
        streams = "application_name = 'walreceiver' AND state = 'streaming'"
        self._until(f"SELECT count(*) = 1 FROM pg_stat_replication WHERE {streams}")

    def cut_off_replica(self) -> None:
        """Let the replica catch up and then stop its stream, so that it lacks all later commits."""
        assert self._replica is not None
        written = self._sql("SELECT pg_current_wal_flush_lsn()")
        self._until(f"SELECT count(*) = 1 FROM pg_stat_replication WHERE flush_lsn >= '{written}'")
        self._replica._sql("ALTER SYSTEM SET primary_conninfo = ''")
        self._replica._sql("SELECT pg_reload_conf()")
        self._until("SELECT count(*) = 0 FROM pg_stat_replication")

    def fail_over(self) -> None:
        """Stop this server at once, promote the replica, and let the replica take over this address."""
        assert self._replica is not None
        replica, self._replica = self._replica, None
        try:
            self._stop()
            replica._sql("SELECT pg_promote()")
            replica._stop(signal.SIGINT)
            shutil.rmtree(self._home / "data")
            (replica._home / "data").rename(self._home / "data")
        finally:
            replica.close()
        self.start()

    def switch_over(self) -> Postgres:
        """Promote the replica and return it. This server keeps its address, and follows it synchronously."""
        assert self._replica is not None
        primary = self._replica
        self._stop(signal.SIGINT)
        primary._sql("SELECT pg_promote()")
        (self._home / "data/standby.signal").touch()
        with (self._home / "data/postgresql.auto.conf").open("a") as settings:
            settings.write(f"primary_conninfo = '{primary.dsn}'\n")
        self.start()
        primary._sql("ALTER SYSTEM SET synchronous_commit = remote_apply")
        primary._sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
        primary._sql("SELECT pg_reload_conf()")
        primary._until("SELECT count(*) = 1 FROM pg_stat_replication WHERE sync_state = 'sync'")
        return primary

    def close(self) -> None:
        """Stop it at once and remove everything."""
        if self._replica is not None:
            self._replica.close()
        self._stop()
        self._keeper.close()
        shutil.rmtree(self._home, ignore_errors=True)

    def _stop(self, how: signal.Signals = signal.SIGQUIT) -> None:
        if self._process is not None and self._process.poll() is None:
            self._process.send_signal(how)
            try:
                self._process.wait(10)
            except subprocess.TimeoutExpired:
                self.kill()

    def _sql(self, text: str) -> str:
        command = [str(self._bin / "psql"), "-XAtq", "-d", self.dsn, "-c", text]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()

    def _until(self, query: str, timeout: float = 60.0) -> None:
        deadline = time.monotonic() + timeout
        while self._sql(query) != "t":
            if time.monotonic() > deadline:
                raise DeadlineExceededError(f"still false: {query}\n{self._log()}")
            time.sleep(0.05)

    def _launch(self) -> None:
        with (self._home / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [
                    *self._prefix,
                    *(self._bin / "postgres", "-D", "data", "-k", str(self._home)),
                    *("-p", str(self._port), "-h", self._host),
                ],
                cwd=self._home,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        self._keeper.keep([self._process.pid])

    def _run(self, program: str, *arguments: str) -> None:
        done = subprocess.run(
            [*self._prefix, str(self._bin / program), *arguments],
            cwd=self._home,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
        )
        if done.returncode != 0:
            text = (done.stdout + done.stderr).decode(errors="replace")
            raise InternalError(f"{program} failed:\n{text}")

    def _log(self) -> str:
        path = self._home / "log"
        return "\n".join(path.read_text(errors="replace").splitlines()[-20:]) if path.exists() else ""


def _unprivileged() -> pwd.struct_passwd:
    for name in _UNPRIVILEGED:
        try:
            return pwd.getpwnam(name)
        except KeyError:
            continue
    raise InternalError(f"PostgreSQL does not run as root, and there is no user {' or '.join(_UNPRIVILEGED)}")
