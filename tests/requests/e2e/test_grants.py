"""Only grants that name replies cover them, and the documented ones are enough."""

import asyncio

import pytest

from holdfast import RejectRecord
from holdfast.errors import GroupConflictError, PermissionDeniedError, RequestRejectedError
from tests.support.secure_clients import secured

pytestmark = pytest.mark.not_with_secure("has certificates of its own")


def echo(text: str) -> str:
    if not text:
        raise RejectRecord("empty")
    return text


async def test_the_least_grants_work_and_no_other_pattern_reaches_the_replies(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("t")
        worker = await cluster.as_("worker", "consume group:*", "consume topic:t", "manage replies:t")
        worker.subscriber("t", group="g", reply=True)(echo)
        with pytest.raises(PermissionDeniedError, match="may not publish to replies:t"):
            await worker.run(signals=False)
        await cluster.allow("worker", "publish topic:replies:t")
        await cluster.admin.disallow("worker", "manage", "replies:t")
        running = asyncio.create_task(worker.run(signals=False))

        caller = await cluster.as_("caller", "publish t", "consume replies:*")
        for _ in range(2):
            assert await caller.request("t", "a", reply=str, idempotency_key="k", timeout=30) == "a"
        with pytest.raises(PermissionDeniedError):
            await caller.publish("replies:t", "forged")
        assert (await caller.check_access(action="consume", resource="replies:t")).allowed

        patterns = ("*", "topic:*", "*t", "replies*", "t")
        wide = [f"{action} {each}" for action in ("view", "publish", "consume") for each in patterns]
        other = await cluster.as_("other", *wide, "manage topic:*")
        for call in (
            other.request("t", "b"),
            anext(other.replay("replies:t")),
            other.delete_topic("replies:t"),
        ):
            with pytest.raises(PermissionDeniedError, match="replies:t"):
                await call
        with pytest.raises(PermissionDeniedError):
            await other.publish("replies:t", "forged")
        assert "replies:t" not in [topic.name for topic in await other.topics()]
        assert [record.value async for record in cluster.admin.replay("t")] == [b"a"]

        with pytest.raises(RequestRejectedError, match="empty"):
            await caller.request("t", "", "ada", timeout=30)
        assert not any(lag.records for lag in await cluster.admin.lag("g", linearizable=True))
        await other.erase("t", "ada")
        assert [record.value async for record in cluster.admin.replay("replies:t")] == [b"a"]

        cluster.admin.subscriber("t", group="second", reply=True)(echo)
        with pytest.raises(GroupConflictError, match="--reply-group second"):
            await cluster.admin.run(signals=False)
        worker.stop()
        await running
