"""A console that other machines reach serves no stranger, also if its brokers have only TLS."""

from __future__ import annotations

import pytest

import holdfast
from holdfast.rpc.node.caller import Port
from tests.support.console import ok, refusal, serve
from tests.support.secure import AUTHORITY, single

pytestmark = pytest.mark.not_with_secure("has certificates of its own")

URL = "/v1/topics/news/records"


@pytest.mark.parametrize("required", [False, True])
async def test_a_visitor_without_a_token_gets_only_what_is_granted(tmp_path, required):
    admin = AUTHORITY.issue_client("admin").write(tmp_path / "admin")
    files = {"ca": admin / "ca.crt", "cert": admin / "tls.crt", "key": admin / "tls.key"}
    async with single(tmp_path, auth={"required": required, "admins": "admin"}) as broker:
        async with holdfast.connect(broker.address_of(Port.CERTIFICATE), **files) as bus:
            await bus.create_topic("news")
            await bus.allow("anonymous", "consume", "news")
            token = await bus.create_token("admin")
        async with serve(broker.address_of(Port.TLS), tls=True, ca=files["ca"], needs_grants=True) as http:
            ok(await http.get(URL, headers={"Authorization": f"Bearer {token}"}))
            wrong = await http.get(URL, headers={"Authorization": "Bearer wrong"})
            assert refusal(wrong)[0] == 401
            assert (await http.get(URL)).status_code == (200 if required else 401)
