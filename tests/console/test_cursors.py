"""A cursor survives its text form, and fits into a header."""

from __future__ import annotations

import random

from holdfast.web.api.cursors import Cursor


def test_a_cursor_of_the_widest_topic_fits_the_header_limit_of_nginx():
    draw = random.Random(1)
    offsets = {partition: draw.randrange(10**12) for partition in range(1024) if partition != 7} | {3: 0}
    cursor = Cursor(
        offsets, "0123abcd", "2026-01-09T00:00:00.000001Z", "4567abcd", f"cut:{'a' * 32}:{10**12}"
    )
    assert len(f"Last-Event-ID: {cursor}\r\n") < 8192
    assert Cursor.parse(str(cursor)) == cursor
    assert Cursor.parse(str(cursor)[:500]) is None
    assert len(str(Cursor(dict.fromkeys(range(1024), 5), "0123abcd"))) < 150


def test_a_cursor_without_a_window_is_read():
    text = ",".join(f"{partition}:12" for partition in range(100)) + "@0123abcd"
    assert Cursor.parse(text) == Cursor(dict.fromkeys(range(100), 12), "0123abcd")
