"""A console under a memory cap refuses every kind of body that would expand to many times its size."""

from __future__ import annotations

import gzip
import re
import resource
import sys
from pathlib import Path

import httpx
import pytest

import holdfast
from holdfast.chaos.console import running_console

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="limits the memory of another process"),
    pytest.mark.not_with_secure("the console has no certificate"),
]

SIZE = (16 << 20) - 100
ALLOWANCE = 160 << 20
URL = "/v1/topics/capped/records"
LINES, EVENT, EVENTS = "x-ndjson", "cloudevents+json", "cloudevents-batch+json"


def filled(part):
    return part * (SIZE // len(part))


def bodies():
    """Yield the path, the content type, the body, and words of the expected refusal."""
    yield URL, LINES, filled(b"1\n"), "100,000 lines"
    yield URL, LINES, filled("\n".encode("utf-16-le")), "100,000 lines"
    yield URL, LINES, gzip.compress(b"1" * (1 << 20)) * 1000, "unpacked bytes"
    yield URL, LINES, b"[NaN,%b" % filled(b"{},"), "RECORD_TOO_LARGE"
    yield f"{URL}?key={'k' * 8000}", LINES, b"1\n" * 50_000, "copied keys"
    yield f"{URL}?{'header=a=&' * 500}", LINES, b"1\n" * 50_000, "copied headers"
    yield f"{URL}?{'header=a=&' * 60}atomic=true", LINES, b"1\n" * 20_000, "headers in a transaction"
    names = b"".join(b'"%x":"",' % number for number in range(1_400_000))
    yield URL, EVENTS, b"[%b{}]" % filled(b"{},"), "100,000 records"
    yield URL, EVENTS, b"[%b1]" % filled(b"1,"), "Expected `object`"
    yield URL, EVENTS, b'[{%b"z":1}]' % names, "headers in one record"
    yield URL, EVENT, b'{%b"z":1}' % names, "headers in one record"
    for records, words in [
        (filled(b'{"value":1},'), "100,000 records"),
        (b'{"value":1,"headers":{%b"z":""}},' % names, "headers in one record"),
        (b'{"value":1,"headers":[%b{}]},' % filled(b'{"name":""},'), "headers in one record"),
        (filled(b'{"value":1,"headers":{%b"z":""}},' % names[:512]), "headers, which is the limit"),
    ]:
        yield f"{URL}/batch", "json", b'{"records":[%b{"value":1}]}' % records, words
    yield "/v1/groups/g/settle", "json", b'{"acks":[%b""]}' % filled(rb'"a\\",'), "strings"
    yield "/v1/groups/g/receive", "json", b'{"definition":{"topics":[%b"t"]}}' % filled(b'"ab",'), "strings"
    for path in ("/sign-in", "/topics/capped/publish"):
        yield path, "x-www-form-urlencoded", b"value=" + filled(b"%41"), "bytes in a form"


def memory(pid, kind):
    return int(re.search(rf"{kind}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) << 10


@pytest.mark.release
@pytest.mark.timeout(300)
def test_every_kind_of_body_is_refused_before_it_is_expanded(endpoint):
    with holdfast.connect_sync(endpoint, context="") as bus:
        bus.create_topic("capped")
    with (
        running_console([endpoint]) as console,
        httpx.Client(base_url=console.url, timeout=120, trust_env=False, verify=False) as http,
    ):
        while http.get(URL).status_code in (503, 504):
            pass
        pid = console.process.pid
        before = memory(pid, "VmHWM")
        # The cap also counts the unused stacks of threads, so the assertion is stricter than the cap.
        cap = memory(pid, "VmData") + 2 * ALLOWANCE
        resource.prlimit(pid, resource.RLIMIT_DATA, (cap, cap))
        for path, kind, body, words in bodies():
            response = http.post(path, content=body, headers={"content-type": f"application/{kind}"})
            grown = memory(pid, "VmHWM") - before
            print(f"{words}: the peak has grown by {grown >> 20} MiB")
            assert words in response.text
            assert response.status_code == (413 if "limit" in response.text else 400)
            assert grown < ALLOWANCE
