"""``pytest --secure``: the end-to-end tests on brokers that refuse plain text and ask who calls.

The tests stay as they are. Brokers get a certificate and ``auth.required``; clients and commands find the
certificate of an administrator in the environment. A test that cannot run so is marked ``not_with_secure``,
with the reason.
"""

from __future__ import annotations

import tempfile
from contextlib import ExitStack
from importlib import import_module
from pathlib import Path
from typing import Any

import msgspec
import pytest

from holdfast.chaos.security import ADMIN, Security, all_secure
from holdfast.rpc.node.caller import Port
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import Auth, Settings, Tls


def add_option(parser: pytest.Parser) -> None:
    parser.addoption(
        "--secure",
        action="store_true",
        help="run tests/*/e2e on brokers with certificates and permissions",
    )


def begin(config: pytest.Config) -> None:
    """Make all clusters secure, if that is asked for."""
    config.addinivalue_line("markers", "not_with_secure(reason): cannot run with --secure")
    if not config.getoption("--secure"):
        return
    security = Security.shared()  # the process that started this one has made it
    if security is None:
        session = ExitStack()
        config.add_cleanup(session.close)
        folder = session.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-certificates-"))
        security = session.enter_context(all_secure(Path(folder)))
    _secure_this_process(security)


def skip(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave out what cannot run on a secure cluster."""
    if not config.getoption("--secure"):
        return
    for item in items:
        mark = item.get_closest_marker("not_with_secure")
        if mark is not None:
            item.add_marker(pytest.mark.skip(reason=f"--secure: {mark.args[0]}"))
        elif item.path.parent.name != "e2e":
            item.add_marker(pytest.mark.skip(reason="--secure: no end-to-end test"))


def _secure_this_process(security: Security) -> None:
    """Change the brokers that tests start themselves as ``LocalCluster`` does with those it starts."""
    embedded = import_module("holdfast.testing.embedded")  # the package has a function of this name
    plain_init = Broker.__init__

    def init(self: Broker, settings: Settings, **more: Any) -> None:
        tls = Tls(**security.broker_files(settings.node_id), only=True)
        auth = Auth(required=True, admins=ADMIN)
        plain_init(self, msgspec.structs.replace(settings, tls=tls, auth=auth), **more)

    def client_address(self: Broker) -> str:
        return self.address_of(Port.CERTIFICATE)

    Broker.__init__ = init  # type: ignore[method-assign]
    Broker.client_address = property(client_address)  # type: ignore[method-assign,assignment]
    # Embedded brokers keep their clients away from the environment, where the certificate is.
    embedded._ALONE["context"] = None
