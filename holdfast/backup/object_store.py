"""Backups in an object store: S3 and what speaks its protocol, Google Cloud Storage, Azure.

Credentials, region and endpoint come from the environment, under the names that the store's own tools use
(``AWS_ACCESS_KEY_ID``, ``AWS_REGION``, ``AWS_ENDPOINT`` …).
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from holdfast.backup.targets import Target
from holdfast.errors import ConfigurationError, StorageError

#: The library retries after 5xx answers, timeouts and broken connections. Only its message says that it did,
#: or that a connection failed in the middle of an answer.
_TRANSIENT = re.compile(r"after \d+ retries|HTTP error: (?!builder error)")
_ERROR_CODE = re.compile(r"<Code>(\w+)</Code>")
#: The library repeats an endpoint's password in its errors. A secret key may contain slashes.
_PASSWORD = re.compile(r"(://[^/:\s]*:)\S+@")


class StoreUnavailableError(StorageError):
    """Says that an object store is down or overloaded; a later backup may succeed."""

    retriable = True


class ObjectStore(Target):
    """The objects below a URL.

    Raises:
        ConfigurationError: the library is missing, or the URL names no store that it knows.
    """

    def __init__(self, url: str) -> None:
        self._shown = _hide_passwords(url)
        try:
            import obstore  # noqa: PLC0415  (an extra)
            from obstore.exceptions import BaseError  # noqa: PLC0415
            from obstore.store import from_url  # noqa: PLC0415
        except ImportError:
            raise ConfigurationError(f"{self} needs another package: pip install obstore") from None
        self._obstore = obstore
        # Some of its errors are Python's own.
        self._errors = (BaseError, OSError)
        try:
            self._store: Any = from_url(url)
        except (BaseError, ValueError) as error:
            raise ConfigurationError(f"{self} names no object store: {_brief(error)}") from None

    def __str__(self) -> str:
        return self._shown

    def read(self, name: str) -> bytes:
        try:
            return bytes(self._obstore.get(self._store, name).bytes())
        except self._errors as error:
            raise self._failure("read", name, error) from _safe_cause(error)

    def read_range(self, name: str, start: int, length: int) -> bytes:
        try:
            return bytes(self._obstore.get_range(self._store, name, start=start, length=length))
        except self._errors as error:
            # A store refuses a range that begins after the object's end, and has no error type for that.
            if not _TRANSIENT.search(str(error)):
                return super().read_range(name, start, length)
            raise self._failure("read", name, error) from _safe_cause(error)

    def write(self, name: str, data: bytes) -> None:
        try:
            # The parts of an interrupted multipart upload stay in the store, where no listing shows them,
            # so neither retention nor an erase could delete their records.
            self._obstore.put(self._store, name, data, use_multipart=False)
        except self._errors as error:
            raise self._failure("write", name, error) from _safe_cause(error)

    def names(self, folder: str = "") -> list[str]:
        try:
            pages = self._obstore.list(self._store, folder or None)
            # A folder that somebody created in a web console is an object without a name.
            return sorted(item["path"] for page in pages for item in page if item["path"])
        except self._errors as error:
            raise self._failure("list", folder, error) from _safe_cause(error)

    def delete(self, name: str) -> None:
        try:
            self._obstore.delete(self._store, name)
        except FileNotFoundError:
            return  # Only some stores report that the object was already gone.
        except self._errors as error:
            raise self._failure("delete", name, error) from _safe_cause(error)

    def remove_unfinished(self) -> None:
        """Do nothing: an object appears only when it is complete."""

    @contextmanager
    def writing(self) -> Iterator[bool]:
        yield False

    def _failure(self, what: str, name: str, error: BaseException) -> StorageError:
        cause = _brief(error)
        if cause.endswith("builder error"):
            cause += "; an endpoint that begins with http:// needs AWS_ALLOW_HTTP=true"
        kind = StoreUnavailableError if _TRANSIENT.search(str(error)) else StorageError
        return kind(f"cannot {what} {self._shown.rstrip('/')}/{name}: {cause}")


def _safe_cause(error: BaseException) -> FileNotFoundError | None:
    """Keep only the fact that an object is missing, because a traceback would print the error's password."""
    return FileNotFoundError() if isinstance(error, FileNotFoundError) else None


def _hide_passwords(text: str) -> str:
    return _PASSWORD.sub(r"\1***@", text)


def _brief(error: BaseException) -> str:
    """Return the first line of an error, and the code from the server's answer, which may follow it."""
    line = _hide_passwords(str(error)).strip().partition("\n")[0].partition("<?xml")[0].rstrip(": ")[:400]
    code = _ERROR_CODE.search(str(error))
    return line if code is None else f"{line} ({code[1]})"
