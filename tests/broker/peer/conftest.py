"""Certificates for transports."""

from __future__ import annotations

from pathlib import Path

import pytest

from holdfast.certificates import Authority
from holdfast.rpc.node.certificates import Certificates
from holdfast.rpc.peer.tls import BrokerTls
from holdfast.rpc.settings import Tls

from .nodes import Issue, Node


@pytest.fixture(scope="session")
def authority() -> Authority:
    return Authority.create()


@pytest.fixture
def issue(authority: Authority, tmp_path: Path) -> Issue:
    """Gives a node its certificate; its files are in a folder of its name."""

    def make(name: str) -> BrokerTls:
        folder = tmp_path / name
        if not folder.exists():
            authority.issue_broker(name).write(folder)
        settings = settings_of(folder)
        return BrokerTls(Certificates(settings, name), settings)

    return make


@pytest.fixture(params=["plain", "tls"])
def links(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs a test with links in plain text and with encrypted ones: it is one contract."""
    if request.param == "tls":
        monkeypatch.setattr(Node, "issue", staticmethod(request.getfixturevalue("issue")))


def settings_of(folder: Path, *, only: bool = False) -> Tls:
    return Tls(
        cert=str(folder / "tls.crt"), key=str(folder / "tls.key"), ca=str(folder / "ca.crt"), only=only
    )
