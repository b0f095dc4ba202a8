"""Delivers records to an HTTP endpoint, as the Standard Webhooks specification describes."""

from __future__ import annotations

import asyncio
import logging
import math
import re
from base64 import b64decode
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from hashlib import sha256
from typing import Any
from urllib.parse import quote, urlsplit

import msgspec

from holdfast import Breaker, Handler, ParkRecord, Record, Retry, RetryLater, subscriber
from holdfast.common.redrives import origin
from holdfast.errors import InvalidArgumentError
from holdfast.integrations.event_attributes import data_of, to_binary_headers
from holdfast.integrations.extras import needs_extra
from holdfast.text.places import format_place

with needs_extra("webhooks"):
    import aiohttp
    from aiohttp.http import HttpProcessingError
    from standardwebhooks.webhooks import Webhook
    from yarl import URL

__all__ = ["RETRY", "webhook"]

logger = logging.getLogger(__name__)

#: The delays of these attempts add up to three days.
RETRY = Retry(attempts=82, initial=5, maximum=3600, multiplier=2)

_MAX_RETRY_AFTER = 7 * 86_400
_MIN_SECRET_BYTES = 16
_GONE = "the endpoint answered 410 Gone, so nothing more is sent until the worker restarts"
_GONE_SECONDS = 60
#: These HTTP statuses mean that the record is at fault, so they do not count as an outage.
_REFUSALS = (400, 413, 422)
#: The size limit of each response header, and of the body that is read so that the connection can be reused.
_MAX_ANSWER_BYTES = 64 << 10
_BODY_SECONDS = 0.25


def webhook(
    topics: str | Sequence[str],
    url: str,
    *,
    group: str,
    secrets: str | Sequence[str],
    bearer_token: str | None = None,
    timeout: float | timedelta | str = 15,
    on_gone: Callable[[], object] | None = None,
    **options: Any,
) -> Handler[[Record], Any]:
    """Return a handler that posts each record's value to a URL. Pass the handler to ``bus.include``.

    Args:
        secrets: ``whsec_`` and a key in base64. With several secrets, a request has a signature for each.
        bearer_token: sent in the header ``Authorization`` of each request.
        timeout: the seconds that one request may take.
        on_gone: called once if the endpoint answers 410. The handler then parks records instead of sending.
        options: as for ``subscriber``. The defaults are ordering by key, a concurrency of 16, retries for
            three days, a breaker, and dead letters in ``GROUP.dead``.

    Raises:
        InvalidArgumentError: the URL, a secret or an option is invalid.
    """
    for name in options.keys() & {"batch", "payload", "decode", "semantics"}:
        raise _invalid(name, "does not apply to a webhook, which sends each stored value at least once")
    defaults: dict[str, Any] = {
        "ordering": "key",
        "concurrency": 16,
        "retry": RETRY,
        "breaker": Breaker(),
        "dead_letter": f"{group}.dead",
    }
    options = defaults | options
    target = _parse_url(url)
    endpoint = _Endpoint(
        target,
        _signers(secrets),
        _authorization(bearer_token, target),
        group,
        options["retry"] or Retry(),
        on_gone,
    )
    handler = subscriber(topics, group=group, timeout=timeout, **options)(endpoint.deliver)
    endpoint.patience = (handler.options.timeout or math.inf) / 2
    return handler


class _Endpoint:
    """Sends records to one URL. Its error texts reach dead letters, so they quote no URL and no response."""

    def __init__(
        self,
        url: URL,
        signers: list[Webhook],
        authorization: Mapping[str, str],
        group: str,
        retry: Retry,
        on_gone: Callable[[], object] | None,
    ) -> None:
        self._url = url
        self._signers = signers
        self._authorization = authorization
        self._group = group
        self._retry = retry
        self._on_gone = on_gone
        self._gone = False
        #: Reading a response stops this many seconds after the request began, so the handler ends in time.
        self.patience = 0.0
        self._session: aiohttp.ClientSession | None = None
        self._sessions = _open_session()

    async def deliver(self, record: Record) -> None:
        if self._gone:
            raise ParkRecord(_GONE_SECONDS, _GONE)
        if self._session is None or self._session.closed:
            self._sessions = _open_session()
            self._session = await anext(self._sessions)
        body, began = data_of(record), asyncio.get_running_loop().time()
        try:
            async with self._session.post(
                self._url, data=body, headers=self._headers(record, body), allow_redirects=False
            ) as response:
                status, retry_after = response.status, response.headers.get("Retry-After", "")
                await _skip_body(response, began + self.patience)
        except aiohttp.ClientConnectorCertificateError as error:
            # The text after the comma is dropped, because it would put the endpoint's host name in logs.
            cause = getattr(error.certificate_error, "verify_message", "").partition(",")[0]
            raise self._failure(record, f"the endpoint's certificate is invalid: {cause}") from None
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise self._failure(record, f"the request failed with {type(error).__name__}") from None
        if status == 410:
            self._disable()
            raise ParkRecord(_GONE_SECONDS, _GONE)
        if not 200 <= status < 300:
            note = ", and redirects are not followed" if 300 <= status < 400 else ""
            raise self._failure(
                record, f"the endpoint answered {status}{note}", _parse_retry_after(retry_after), status
            )

    def _headers(self, record: Record, body: bytes) -> dict[str, str]:
        # A redriven copy takes the id of its original, so that the receiver can recognise a repeat.
        place = origin(record.topic, record.headers) or (
            record.topic,
            record.partition,
            record.offset,
            record.append_time_us,
        )
        topic, partition, offset, appended = place
        original = record._replace(topic=topic, partition=partition, offset=offset, append_time_us=appended)
        message_id = "msg_" + sha256(msgspec.json.encode(place)).hexdigest()[:32]
        now = datetime.now(UTC).replace(microsecond=0)
        headers = to_binary_headers(original) | {
            **self._authorization,
            "webhook-id": message_id,
            "webhook-timestamp": str(int(now.timestamp())),
            "webhook-signature": " ".join(each.sign(message_id, now, body) for each in self._signers),
        }
        if record.header("content-type") is None:
            with suppress(ValueError, RecursionError):
                msgspec.json.decode(body, type=msgspec.Raw)
                headers["content-type"] = "application/json"
        return headers

    def _failure(
        self, record: Record, reason: str, delay: float | None = None, status: int = 0
    ) -> RetryLater:
        retry = self._retry
        if delay is not None:
            # The usual delay is the minimum, so that a short Retry-After cannot use up all attempts quickly.
            usual = (retry.initial or 1) * (retry.multiplier or 2) ** min(record.attempt - 1, 64)
            delay = min(max(delay, min(usual, retry.maximum or 60)), _MAX_RETRY_AFTER)
        fate = "; it becomes a dead letter" if 0 < (retry.attempts or 0) <= record.attempt else ""
        place = format_place(record.topic, record.partition, record.offset)
        logger.warning("webhook %s: %s, attempt %d: %s%s", self._group, place, record.attempt, reason, fate)
        return RetryLater(delay, reason, opens_breaker=status not in _REFUSALS)

    def _disable(self) -> None:
        if not self._gone:
            self._gone = True
            logger.error("webhook %s: %s", self._group, _GONE)
            if self._on_gone is not None:
                self._on_gone()


async def _open_session() -> AsyncIterator[aiohttp.ClientSession]:
    """Yield a session. Handlers have no shutdown hook, but an event loop closes its generators at its end."""
    async with aiohttp.ClientSession(
        # Turn off aiohttp's limits, because the handler's options bound concurrency and timeout.
        connector=aiohttp.TCPConnector(limit=0),
        timeout=aiohttp.ClientTimeout(),
        cookie_jar=aiohttp.DummyCookieJar(),
        auto_decompress=False,
        max_line_size=_MAX_ANSWER_BYTES,
        max_field_size=_MAX_ANSWER_BYTES,
    ) as session:
        yield session


async def _skip_body(response: aiohttp.ClientResponse, deadline: float) -> None:
    """Read a short body, because aiohttp closes a connection with an unread one. Only the status counts."""
    with suppress(asyncio.IncompleteReadError, aiohttp.ClientError, HttpProcessingError, OSError):
        async with asyncio.timeout_at(min(deadline, asyncio.get_running_loop().time() + _BODY_SECONDS)):
            await response.content.readexactly(_MAX_ANSWER_BYTES)


def _authorization(token: str | None, url: URL) -> dict[str, str]:
    if token is None:
        return {}
    if not (found := re.fullmatch(r"\s*(?i:bearer +)?([!-~]+)\s*", token)):
        raise _invalid("bearer_token", "must be one word of ASCII characters")
    if url.user or url.password:
        raise _invalid("bearer_token", "cannot be combined with a user or a password in the URL")
    return {"authorization": f"Bearer {found[1]}"}


def _parse_retry_after(text: str) -> float | None:
    """Return the seconds that a ``Retry-After`` header asks for, or None if it is no number and no date."""
    with suppress(ValueError, OverflowError):
        if text.strip().replace(".", "", 1).isdecimal():
            return float(text)
        moment = parsedate_to_datetime(text)
        return (moment.replace(tzinfo=moment.tzinfo or UTC) - datetime.now(UTC)).total_seconds()
    return None


def _parse_url(text: str) -> URL:
    with suppress(ValueError):
        url = URL(str(text).strip())
        if url.scheme in ("http", "https") and url.host:
            # A signature may cover the path and the query, so their escapes must stay as they were given.
            given = urlsplit(str(text).strip())
            path, query = (
                quote(re.sub("%(?![0-9A-Fa-f]{2})", "%25", part), safe="%/?:@!$&'()*+,;=[]")
                for part in (given.path, given.query)
            )
            return URL(f"{url.scheme}://{url.raw_authority}{path}?{query}", encoded=True)
    raise _invalid("url", "must have the form https://HOST/PATH or http://HOST/PATH")


def _signers(secrets: str | Sequence[str]) -> list[Webhook]:
    if not secrets:
        raise _invalid("secrets", "must hold at least one secret")
    signers = []
    for number, secret in enumerate([secrets] if isinstance(secrets, str) else secrets, 1):
        text, key = str(secret).strip().removeprefix("whsec_"), b""
        # The secret is validated here, because the library would silently skip invalid characters.
        with suppress(ValueError):
            key = b64decode(text + "=" * (-len(text) % 4), validate=True)
        if len(key) < _MIN_SECRET_BYTES:
            form = f"whsec_ and at least {_MIN_SECRET_BYTES} bytes in base64"
            raise _invalid("secrets", f"must be {form}, and secret {number} is not")
        signers.append(Webhook(key))
    return signers


def _invalid(field: str, text: str) -> InvalidArgumentError:
    return InvalidArgumentError(f"{field} {text}", metadata={"field": field})
