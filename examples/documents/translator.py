"""Calls the API that translates, and turns each of its answers into an outcome for the record."""

import time

import httpx
from werkzeug.http import parse_date

from holdfast import ParkRecord, RejectRecord

from . import settings

api = httpx.Client(base_url=settings.API_URL, timeout=20)


def translate(text: str) -> str:
    response = api.post("/translations", content=text)
    if response.status_code == 429:  # The page is fine, so its wait must use no attempt.
        raise ParkRecord(seconds_to_wait(response.headers.get("Retry-After", "")), "the quota is used up")
    if response.status_code in (413, 422):
        raise RejectRecord(f"the API refuses this page with status {response.status_code}")
    return response.raise_for_status().text


def seconds_to_wait(retry_after: str) -> float:
    """Read a Retry-After header, which may hold seconds, a date or nothing."""
    if date := parse_date(retry_after):
        seconds = date.timestamp() - time.time()
    else:
        seconds = int(retry_after) if retry_after.isdecimal() else 30
    return min(max(seconds, 1), 24 * 3600)
