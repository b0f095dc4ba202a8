"""The recovery that `cluster status` advises after the loss of a majority keeps the survivor's records."""

import asyncio
import shlex
import shutil

import pytest

import holdfast
from holdfast.cli.run import run
from holdfast.rpc.process.broker import Broker
from tests.support.advice import printed_commands
from tests.support.fleet import PATIENCE, fleet, until, voters
from tests.support.waiting import eventually


@pytest.mark.release
@pytest.mark.not_with_secure("the command is given no context")
async def test_the_recovery_on_the_named_broker_keeps_each_record_once(tmp_path, capsys):
    async def status():
        await asyncio.to_thread(run, ["cluster", "status", "--endpoint", kept.settings.listen])
        return "".join(capsys.readouterr())

    async with fleet(tmp_path) as brokers:
        kept = await brokers.start("n1")
        async with holdfast.connect(kept.client_address, timeout=PATIENCE) as bus:
            await bus.create_topic("t", partitions=1)
            for node_id in ("n2", "n3"):
                await brokers.start(node_id, join=True)
                await bus.add_broker(node_id, **brokers.addresses[node_id])
            await until(bus, lambda status: len(voters(status)) == 3)
            await bus.publish_many("t", [b"1", b"2"])
        emptied = [brokers.brokers[node_id] for node_id in ("n2", "n3")]
        for broker in (*emptied, kept):
            await broker.stop()
        for broker in emptied:
            shutil.rmtree(broker.settings.data_path)
        async with Broker(kept.settings), Broker(emptied[0].settings), Broker(emptied[1].settings):
            printed = await eventually(
                status, lambda text: "holdfast recover" in text, interval=0.5, timeout=5
            )
        assert "`holdfast recover` on n1." in printed
        (command,) = printed_commands(printed, "recover")
        line = [*shlex.split(command)[1:], str(kept.settings.data_path), "--yes"]
        assert await asyncio.to_thread(run, line) == 0
        async with Broker(kept.settings), holdfast.connect(kept.settings.listen, timeout=PATIENCE) as bus:
            await bus.publish("t", b"3")
            assert [each.value async for each in bus.replay("t", linearizable=True)] == [b"1", b"2", b"3"]
