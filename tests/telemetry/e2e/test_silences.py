"""A metric shows how full the leader's memory of silent members is."""

import httpx

from holdfast import GroupDefinition, connect
from holdfast.chaos.ports import free_ports
from holdfast.cluster.delivery.membership import silences
from holdfast.rpc.settings import make
from tests.support.brokers import ready_broker
from tests.support.clocks import SkippingClock, pass_time
from tests.support.waiting import eventually


async def test_a_silent_caller_and_its_record_count_until_it_answers(tmp_path, monkeypatch):
    monkeypatch.setattr(silences, "_MOST", 4)
    address = f"127.0.0.1:{free_ports(1)[0]}"
    telemetry = {"enabled": True, "prometheus": address}
    settings = make(listen="127.0.0.1:0", data_dir=tmp_path, telemetry=telemetry)
    async with (
        ready_broker(settings, SkippingClock()) as broker,
        connect(broker.client_address) as bus,
        httpx.AsyncClient(trust_env=False) as http,
    ):

        async def used():
            await pass_time(1)
            page = await http.get(f"http://{address}/metrics")
            return float(page.text.split("\nholdfast_silences_used ")[1].split()[0])

        await bus.create_topic("orders", partitions=1)
        await bus.publish("orders", b"1")
        definition = GroupDefinition(topics="orders", ack_timeout=5)
        (received,) = await bus.receive("billing", definition=definition, wait=20)
        await eventually(used, lambda share: share == 2 / 4)
        await bus.settle([received.token])
        await eventually(used, lambda share: share == 0)
