"""A caller or operator who follows an error's advice runs no request twice."""

import re

import pytest

import holdfast
from holdfast.client.handlers.groups.reply_topics import check_reply_group
from holdfast.errors import DeadlineExceededError, GroupConflictError, InvalidArgumentError
from holdfast.testing import TestBus


def serve(test, group="g"):
    calls = []

    @test.subscriber("t", group=group, reply=True)
    async def count(text: str) -> int:
        calls.append(text)
        return len(calls)

    return calls


def test_the_command_advises_a_repeat_only_with_an_idempotency_key(commands):
    calls = serve(commands.test)
    commands("publish t first --request")
    commands("group pause g")
    plain = commands("publish t plain --key a --request --timeout 1s", status=1).err
    assert "a repeat can run it twice" in plain
    assert "a retry may succeed" not in plain
    assert "all have reply=True" in plain
    keyed = "publish t keyed --key a --request --timeout 1s --idempotency-key k"
    assert "Repeat it with the same idempotency key" in commands(keyed, status=1).err
    commands("group resume g")
    assert (commands(keyed).out, calls) == ("3\n", ["first", "plain", "keyed"])


async def test_a_repeat_is_told_by_its_idempotency_key_alone():
    async with TestBus() as test:
        calls = serve(test)
        await test.request("t", "a", idempotency_key="request")
        assert await test.request("t", "b", idempotency_key="request") == b"1"
        await test.publish("t", "c", idempotency_key="publish")
        with pytest.raises(DeadlineExceededError) as raised:
            await test.request("t", "d", idempotency_key="publish")
        assert (calls, raised.value.metadata["repeat"]) == (["a", "c"], "safe")


@pytest.mark.parametrize(("key", "is_safe"), [(None, False), ("k", True)])
async def test_a_timeout_is_retriable_only_with_an_idempotency_key(key, is_safe):
    async with TestBus() as test:

        @test.subscriber("t", group="g", reply=True)
        async def put_off(text: str) -> None:
            raise holdfast.RetryLater(delay=3600)

        with pytest.raises(DeadlineExceededError, match="may still run") as raised:
            await test.request("t", "late", idempotency_key=key)
        assert (raised.value.retriable, raised.value.copy().retriable) == (is_safe, is_safe)


def test_the_help_does_not_offer_to_clear_the_group_that_replies(commands):
    text = commands("topic update --help").out
    assert "--reply-group" in text
    assert "no topic of replies" not in " ".join(text.split())


async def test_a_wrong_type_of_reply_says_whether_the_request_has_run():
    async with TestBus() as test:
        calls = serve(test)
        with pytest.raises(InvalidArgumentError, match="reply=True belongs to the handler"):
            await test.request("t", "refused", reply=True)
        with pytest.raises(holdfast.PayloadError, match=r"the request to t has run, but .*Expected `object`"):
            await test.request("t", "run", reply=dict)
        assert calls == ["run"]


def test_the_advised_change_of_the_group_runs_no_old_request(commands):
    commands("topic create t --partitions 1")
    commands("topic create replies:t --reply-group old")
    commands("publish t done")
    commands("group create old --topic t --start latest")
    commands("publish t waiting")
    with pytest.raises(GroupConflictError) as raised:
        check_reply_group("replies:t", "old", "new")
    delete, change = re.findall(r"holdfast [^`]+", str(raised.value))
    printed = commands(f"{delete} --yes")
    (create,) = re.findall(r"holdfast group create .+", printed.out + printed.err)
    commands(create.replace("create old", "create new"))
    commands(change)
    calls = serve(commands.test, "new")
    commands("publish t next --request")
    assert calls == ["waiting", "next"]
