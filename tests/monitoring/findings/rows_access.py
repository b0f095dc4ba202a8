"""The rows about certificates, tokens and grants."""

from datetime import UTC, datetime, timedelta

import pytest

import holdfast
from holdfast.certificates.directory import CertificateDirectory
from holdfast.cli.commands.security import _DIRECTORY
from holdfast.errors import HoldfastError, UnauthenticatedError
from holdfast.rpc.access.openid import Issuer

from .scene import row


def files(folder):
    return {"cert": str(folder / "tls.crt"), "key": str(folder / "tls.key"), "ca": str(folder / "ca.crt")}


async def secure(scene, broker_days=365, **auth):
    """Found a cluster with certificates, in the folder that `holdfast security` uses by default."""
    await scene.run("holdfast security init --node other=127.0.0.1 --admin root")
    directory = CertificateDirectory(scene.folder / _DIRECTORY)
    broker = directory.issue_broker("n1", ["127.0.0.1"], days=broker_days)
    scene.security = files(directory.issue_client("admin").folder)
    await scene.begin(tls=files(broker.folder), auth={"required": True, "admins": "admin", **auth})
    return directory


@row("expiry", "CertificateExpires", minutes=1)
async def a_brokers_certificate(scene):
    await secure(scene, broker_days=3)
    assert "certificate of n1" in (yield).title


@row("expiry")
async def a_token(scene):
    await secure(scene)
    await scene.bus.create_token("shop", expires=timedelta(days=3))
    finding = yield
    await scene.run(finding.advice.split("`")[1] + " --yes")


@row("expiry", "TokenExpires", minutes=1)
async def the_last_token_of_an_identity(scene):
    await secure(scene)
    await scene.bus.create_token("shop", expires=timedelta(hours=1))
    scene.skip(3_300)
    assert "token of shop" in (yield).title
    scene.skip(300)


async def connect_with(scene, **credentials):
    """Connect to the port for tokens and anonymous callers."""
    host, _, port = scene.endpoints[0].rpartition(":")
    bus = holdfast.connect(f"{host}:{int(port) - 1}", ca=scene.security["ca"], **credentials)
    return await scene.enter_async_context(bus)


async def expired_identities(bus):
    return [subject for _, name, subject, _ in (await bus.activity()).readings if name == "token_expired"]


@row("token_expired", "TokenExpired", minutes=1)
async def a_service_whose_token_has_expired(scene):
    directory = await secure(scene)
    await scene.bus.allow("other", "consume", "*")
    await scene.bus.create_token("unused", expires=timedelta(minutes=1))
    token = await scene.bus.create_token("shop", expires=timedelta(minutes=1))
    shop = await connect_with(scene, token=token)
    scene.skip(60)
    with pytest.raises(UnauthenticatedError, match="another secret"):
        await connect_with(scene, token=token[:-9] + "A" * 9)
    assert await expired_identities(scene.bus) == []
    with pytest.raises(UnauthenticatedError, match="expired"):
        await shop.topics()
    await shop.close()
    assert await expired_identities(scene.bus) == ["shop"]
    assert (
        await expired_identities(await scene.connect(**files(directory.issue_client("other").folder))) == []
    )
    yield
    scene.skip(300)


@row("expiry", status=1)
async def the_callers_outdated_authority(scene):
    authority = (await secure(scene)).authority()
    own = scene.folder / "old-ca.crt"
    own.write_bytes(authority.renewed(ends=datetime.now(UTC) + timedelta(days=3)).cert)
    scene.bus = await scene.connect(ca=own)
    assert str(own) in (yield).title
    own.write_bytes(authority.cert)


async def refuse(bus, topic, times=31):
    for _ in range(times):
        with pytest.raises(HoldfastError):
            await bus.publish(topic, b"1")


async def lose_grant(scene, directory, *topics):
    """Return a client of `shop` that has published to the topics, and may do so no longer."""
    await scene.bus.allow("shop", "publish", "*")
    shop = await scene.connect(**files(directory.issue_client("shop").folder))
    for topic in topics:
        await shop.publish(topic, b"1")
    await scene.bus.disallow("shop", "publish", "*")
    # A broker reloads its grants in the background, and answers this check only after it has done so.
    assert not (await scene.bus.check_access("shop", "publish", topics[0])).allowed
    return shop


@row("refused_publishes", "PublishRefused", status=1)
async def a_publisher_without_its_grant(scene):
    shop = await lose_grant(scene, await secure(scene), "orders")
    await refuse(shop, "orders")
    scene.meanwhile = lambda: refuse(shop, "orders", 4)
    assert (yield).title.endswith("with PERMISSION_DENIED: 31 to orders by shop")
    await scene.bus.allow("shop", "publish", "orders")
    scene.skip(360)


@row("unseen")
async def a_caller_with_few_rights(scene):
    directory = await secure(scene)
    for action in ("publish", "consume"):
        await scene.bus.allow("monitor", action, "orders")
    scene.bus = await scene.connect(**files(directory.issue_client("monitor").folder))
    assert (yield).command == "holdfast auth allow monitor view '*'"


@row("client_certificate", "CertificateExpires", minutes=1)
async def the_certificate_of_a_worker(scene):
    directory = await secure(scene)
    worker = await scene.connect(**files(directory.issue_client("shop", days=3).folder))
    await worker.topics()
    await scene.bus.allow("other", "consume", "*")
    stranger = directory.issue_client("other")
    seen = (await (await scene.connect(**files(stranger.folder))).activity()).readings
    assert [subject for _, name, subject, _ in seen if name == "client_certificate"] == ["other"]
    await worker.close()
    assert "shop" in (yield).title
    await (await scene.connect(**files(directory.path / "clients" / "shop"))).topics()
    scene.skip(300)


@row("issuer_fails")
async def an_issuer_that_does_not_answer(scene):
    def fail(_):
        raise OSError("connection refused")

    scene.patch.setattr(Issuer, "_download", fail)
    await secure(scene, issuer="https://issuer.invalid", audience="holdfast")
    issuer = scene.brokers["n1"]._issuer
    await issuer._refresh()
    yield
    scene.patch.setattr(Issuer, "_download", lambda _: None)
    await issuer._refresh()
