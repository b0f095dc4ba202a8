"""Keeps an authority in a directory, with a folder of certificates for each broker and each client.

::

    authority/   ca.crt ca.key          stays where it is
    brokers/n1/  ca.crt tls.crt tls.key  goes to the machine of n1
    clients/ada/ ca.crt tls.crt tls.key  goes to ada
"""

from __future__ import annotations

import re
import shlex
import shutil
import tempfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Literal, Self

from holdfast.certificates import files
from holdfast.certificates.authority import DAYS, Authority, Issued
from holdfast.certificates.checks import ends_soon
from holdfast.common.ownership import inherit_owner
from holdfast.errors import FailedPreconditionError, InvalidArgumentError

Kind = Literal["broker", "client"]

_AUTHORITY, _BROKERS, _CLIENTS = "authority", "brokers", "clients"
_AUTHORITY_KEY = "ca.key"
#: This file keeps the keys out of Git if the directory lies inside a repository.
_PRIVATE = {".gitignore": b"*\n"}
#: Matches the characters that a folder's name must escape. A leading dot would hide the folder.
_UNFIT = re.compile(r"^\.|[/\\%]")


@dataclass(frozen=True, slots=True)
class Entry:
    """Names the folder with the certificate of one broker or client."""

    kind: Kind
    name: str
    folder: Path


class CertificateDirectory:
    """Manages the files of an authority, and those of its brokers and clients."""

    def __init__(self, path: Path) -> None:
        self.path = path

    @classmethod
    def create(
        cls, path: Path, brokers: Mapping[str, Sequence[str]], clients: Collection[str], *, days: int = DAYS
    ) -> Self:
        """Make an authority, and certificates for brokers (with their hosts) and clients: all or nothing.

        Raises:
            FailedPreconditionError: the directory has certificates already.
            InvalidArgumentError: a name or a host cannot stand in a certificate.
        """
        made = cls(path)
        for name in (_AUTHORITY, _BROKERS, _CLIENTS):
            if (path / name).exists():
                raise FailedPreconditionError(
                    f"{path / name} already exists and was not changed; `holdfast security issue` adds "
                    "certificates, `renew` renews them, and a new authority needs another directory"
                )
        authority = Authority.create()
        path.mkdir(parents=True, exist_ok=True)
        staged = cls(Path(tempfile.mkdtemp(prefix=".new-", dir=path)))
        inherit_owner(staged.path)
        try:
            files.make_folder(
                staged.path / _AUTHORITY,
                {files.CA: authority.cert, _AUTHORITY_KEY: authority.key, **_PRIVATE},
            )
            for name in (_BROKERS, _CLIENTS):
                files.make_folder(staged.path / name, _PRIVATE)
            for node_id, hosts in brokers.items():
                staged.issue_broker(node_id, hosts, days=days)
            for identity in clients:
                staged.issue_client(identity, days=days)
            # The authority is moved last, because a directory without it counts as unfinished.
            for name in (_BROKERS, _CLIENTS, _AUTHORITY):
                files.move_folder(staged.path / name, path / name)
        finally:
            shutil.rmtree(staged.path, ignore_errors=True)
        return made

    def complete(
        self, brokers: Mapping[str, Sequence[str]], clients: Collection[str], *, days: int = DAYS
    ) -> None:
        """Create the missing certificates, and renew those that expire soon. All others stay."""
        if not self.authority_files[0].exists():
            self.create(self.path, brokers, clients, days=days)
            return
        found = {(entry.kind, entry.name): entry for entry in self.entries()}
        for node_id, hosts in brokers.items():
            if ("broker", node_id) not in found:
                self.issue_broker(node_id, hosts, days=days)
        for identity in clients:
            if ("client", identity) not in found:
                self.issue_client(identity, days=days)
        now = datetime.now(UTC)
        ending = [entry.name for entry in found.values() if ends_soon(entry.folder / files.CERT, now)]
        if ending:
            self.renew(ending, days=days)

    def issue(
        self, brokers: Mapping[str, Sequence[str]], clients: Collection[str], *, days: int = DAYS
    ) -> list[Entry]:
        """Add certificates for brokers (with their hosts) and clients: all or nothing.

        Raises:
            FailedPreconditionError: one of them has a certificate, or there is no authority here.
            InvalidArgumentError: a name or a host cannot stand in a certificate.
        """
        authority = self.authority()
        end = _end(authority, days)
        wanted: list[tuple[Kind, str, Issued]] = [
            *(
                ("broker", name, authority.issue_broker(name, hosts, ends=end))
                for name, hosts in brokers.items()
            ),
            *(("client", name, authority.issue_client(name, ends=end)) for name in clients),
        ]
        found = {(entry.kind, entry.name): entry.folder for entry in self.entries()}
        for kind, name, _ in wanted:
            if (kind, name) in found:
                raise FailedPreconditionError(
                    f"{found[kind, name]} already exists, so nothing was created; `holdfast security renew "
                    f"{shlex.quote(name)}` extends its certificate"
                )
        return [self._write(kind, name, issued) for kind, name, issued in wanted]

    def issue_broker(self, node_id: str, hosts: Sequence[str], *, days: int = DAYS) -> Entry:
        """Add a broker's certificate.

        Raises:
            FailedPreconditionError: it has one, or there is no authority here.
        """
        authority = self.authority()
        issued = authority.issue_broker(node_id, hosts, ends=_end(authority, days))
        return self._write("broker", node_id, issued)

    def issue_client(self, identity: str, *, days: int = DAYS) -> Entry:
        """Add a client's certificate; raises as ``issue_broker``."""
        authority = self.authority()
        issued = authority.issue_client(identity, ends=_end(authority, days))
        return self._write("client", identity, issued)

    def authority(self) -> Authority:
        """Load the authority, which signs certificates.

        Raises:
            FailedPreconditionError: the directory lacks the authority's certificate or key.
        """
        folder = self.path / _AUTHORITY
        if not (folder / files.CA).exists():
            raise FailedPreconditionError(
                f"{self.path} has no authority; name the directory that `holdfast security init` made"
            )
        if not (folder / _AUTHORITY_KEY).exists():
            raise FailedPreconditionError(
                f"{folder / _AUTHORITY_KEY} is missing; restore it, because it is needed to sign certificates"
            )
        return Authority.load((folder / files.CA).read_bytes(), (folder / _AUTHORITY_KEY).read_bytes())

    @property
    def authority_files(self) -> tuple[Path, Path]:
        """Return the paths of the authority's certificate and key. Either file may be missing."""
        return self.path / _AUTHORITY / files.CA, self.path / _AUTHORITY / _AUTHORITY_KEY

    def entries(self) -> Iterator[Entry]:
        """Yield all brokers and then all clients, each sorted by name."""
        for kind, parent in (("broker", _BROKERS), ("client", _CLIENTS)):
            folders = (self.path / parent).iterdir() if (self.path / parent).is_dir() else ()
            for folder in sorted(folders):
                if (folder / files.CERT).exists() and not folder.name.startswith("."):
                    yield Entry(kind, _to_name(folder.name), folder)  # type: ignore[arg-type]

    def renew(self, names: Collection[str] = (), *, days: int = DAYS) -> list[Entry]:
        """Renew certificates with the same keys, and also the authority if it would expire before them.

        Args:
            names: of brokers and clients; none: all.

        Raises:
            InvalidArgumentError: no broker or client has one of the names.
            FailedPreconditionError: the authority is not here.
        """
        found = list(self.entries())
        for name in names:
            if all(entry.name != name for entry in found):
                have = ", ".join(entry.name for entry in found) or "none"
                raise InvalidArgumentError(f"{name!r} has no certificate in {self.path}; there are: {have}")
        authority = self.authority()
        ends = datetime.now(UTC) + timedelta(days=days)
        if authority.ends < ends:
            authority = authority.renewed(ends=max(ends, datetime.now(UTC) + timedelta(days=10 * DAYS)))
            files.replace(self.authority_files[0], authority.cert)
            for entry in found:
                files.replace(entry.folder / files.CA, authority.cert)
        renewed = [entry for entry in found if not names or entry.name in names]
        for entry in renewed:
            cert, key = ((entry.folder / name).read_bytes() for name in (files.CERT, files.KEY))
            authority.renew(cert, key, ends=ends).replace(entry.folder)
        return renewed

    def _write(self, kind: Kind, name: str, issued: Issued) -> Entry:
        folder = self.path / (_BROKERS if kind == "broker" else _CLIENTS) / _to_folder_name(name)
        return Entry(kind, name, issued.write(folder))


def _end(authority: Authority, days: int) -> datetime:
    # A certificate must not outlive its authority, because no program would accept it then.
    return min(datetime.now(UTC) + timedelta(days=days), authority.ends)


def _to_folder_name(name: str) -> str:
    return _UNFIT.sub(lambda found: f"%{ord(found[0]):02x}", name)


def _to_name(folder: str) -> str:
    return re.sub("%([0-9a-f]{2})", lambda found: chr(int(found[1], 16)), folder)
