"""`holdfast up` in a directory that holds somebody else's files."""

from __future__ import annotations

import pytest

from holdfast.cli.local.brokers import LocalBrokers
from holdfast.errors import FailedPreconditionError


@pytest.mark.parametrize("name", ["members", "secured"])
def test_files_with_the_same_names_are_left_as_they_are(tmp_path, monkeypatch, name):
    monkeypatch.setattr(LocalBrokers, "_start", lambda *_: pytest.fail("a broker was started"))
    for each in (name, "lock"):
        (tmp_path / each).write_text("Ann, Bob")
    with pytest.raises(FailedPreconditionError, match=f"{name} was not written by `holdfast up`"):
        LocalBrokers(tmp_path, secure=False).up(1)
    assert [each.read_text() for each in tmp_path.iterdir()] == ["Ann, Bob"] * 2
