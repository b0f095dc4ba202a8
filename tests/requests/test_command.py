"""``holdfast publish --request`` prints a reply."""

import json

import holdfast


def test_the_command_prints_the_reply_or_the_rejection(commands):
    @commands.test.subscriber("t", group="g", reply=True)
    async def answer(record: holdfast.Record) -> bytes:
        if record.value == b"bad":
            raise holdfast.RejectRecord("it is bad")
        return b"%d %s %s" % (record.offset, record.key, record.value)

    assert commands("publish t a --key ada --request --idempotency-key k").out == "0 ada a\n"
    repeated = commands("publish t b --key ada --request --idempotency-key k --json")
    assert json.loads(repeated.out) == {"topic": "t", "reply": "0 ada a"}
    assert "it is bad" in commands("publish t bad --request", status=1).err
    assert "exactly one record" in commands("publish t a b --request", status=2).err
    assert "takes no --delay" in commands("publish t a --request --delay 1m", status=2).err
    assert "replies of group g" in commands("topic describe replies:t").out
