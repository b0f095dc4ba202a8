"""Provides the certificates and settings with which three local brokers refuse unknown callers."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from holdfast.certificates import files
from holdfast.certificates.directory import CertificateDirectory

ADMIN = "admin"


class LocalSecurity:
    """Creates the certificates of local brokers if they are missing, and renews them before they expire."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        #: The folder with the administrator's certificate and key.
        self.admin = directory / "clients" / ADMIN
        #: The certificate of the authority, by which clients trust the brokers.
        self.ca = self.admin / files.CA

    def prepare(self, node_ids: Iterable[str]) -> None:
        """Have certificates that are good for a while."""
        CertificateDirectory(self._directory).complete(dict.fromkeys(node_ids, ()), [ADMIN])

    def settings(self, node_id: str) -> list[str]:
        """Return the settings of one broker, as `holdfast serve --set` takes them."""
        folder = self._directory / "brokers" / node_id
        return [
            f"tls.cert={folder / files.CERT}",
            f"tls.key={folder / files.KEY}",
            f"tls.ca={folder / files.CA}",
            "tls.only=true",
            "auth.required=true",
            f"auth.admins={ADMIN}",
        ]
