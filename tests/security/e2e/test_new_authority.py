"""A running cluster changes from one certificate authority to another under load."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Callable
from pathlib import Path

import pytest

import holdfast
from holdfast.certificates import Authority, Issued, files
from holdfast.certificates.directory import CertificateDirectory, Entry
from holdfast.chaos.processes import LocalCluster
from holdfast.client.transport import connection
from holdfast.errors import TlsError
from tests.support.waiting import eventually

from .steady_load import check_replicas, load

pytestmark = pytest.mark.not_with_secure("has certificates of its own")


@pytest.mark.release
@pytest.mark.timeout(180)
async def test_the_authority_is_changed_without_a_failed_publish(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "_FILES_SECONDS", 0.05)
    with LocalCluster(tmp_path, secure=True) as cluster:
        directory = CertificateDirectory(tmp_path / "certificates")
        certificates = [*directory.entries(), directory.issue_client("old")]
        # Both authorities have the same name, as after a second `holdfast security init`.
        old, new = directory.authority(), Authority.create()

        def renewed(entry: Entry, ca: bytes) -> Issued:
            issue = new.issue_broker if entry.kind == "broker" else new.issue_client
            return dataclasses.replace(issue(entry.name), ca=ca)

        async with holdfast.connect(cluster.endpoints, **cluster.security.client_files()) as bus:
            await bus.create_topic("t", partitions=3)
            credentials = bus._connected._credentials
            async with load(bus, "a") as first, load(bus, "b") as second:

                async def change(write: Callable[[Entry], None]) -> None:
                    """Give everybody but one client other files, and go on once the load works with them."""
                    before = credentials.version
                    for entry in certificates:
                        if entry.name != "old":
                            await asyncio.to_thread(write, entry)
                    await eventually(lambda: credentials.version != before)
                    for client in (first, second):
                        await client.wait_for(50)

                both = old.cert + new.cert
                await change(lambda entry: files.replace(entry.folder / files.CA, both))
                await change(lambda entry: renewed(entry, both).replace(entry.folder))
                await change(lambda entry: files.replace(entry.folder / files.CA, new.cert))
                # Links that are there stay: those of a broker that returns are made with the new files.
                for _ in range(2):
                    node_id = await asyncio.to_thread(cluster.wait_leader)
                    cluster.brokers[node_id].kill()
                    cluster.brokers[node_id].start()
                    await asyncio.to_thread(cluster.wait_serving, node_id)
                    for client in (first, second):
                        await client.wait_for(50)
        await check_replicas(cluster, {"a": first.published, "b": second.published})
        with pytest.raises(
            TlsError, match="was signed by the authority 'Holdfast' that the client does not trust"
        ):
            await holdfast.connect(cluster.endpoints, **cluster.security.client_files("old")).start()
