"""Grants and tokens: what is kept, what is refused, and at which bound."""

from __future__ import annotations

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.names import check_pattern
from holdfast.cluster.state.access_view import (
    Grant,
    read_grants,
    read_token,
    read_tokens,
)
from holdfast.cluster.state.later_fields import check_level
from holdfast.cluster.state.limits import StateLimits
from holdfast.errors import FailedPreconditionError
from holdfast.storage import journal
from holdfast.storage.port import Table
from holdfast.v1 import access_pb2, log_pb2
from tests.support.access_kit import allow, change, disallow, grants, revoke, token
from tests.support.replica_kit import T0, Replica


def shown(replica: Replica) -> list[str]:
    return [f"{grant.identity} {grant.action} {grant.pattern}" for grant in read_grants(replica.w)]


def test_grants_are_added_and_removed() -> None:
    replica = Replica()
    replica.do(allow("zoe manage *", "billing publish orders.*", "billing consume topic:orders.eu"))
    replica.do(allow("billing consume orders.eu"))
    assert shown(replica) == [
        "billing consume orders.eu",
        "billing consume topic:orders.eu",
        "billing publish orders.*",
        "zoe manage *",
    ]
    replica.do(encode_op(change(("a publish b",), ("billing publish orders.*", "billing consume orders.eu"))))
    assert shown(replica) == ["a publish b", "billing consume topic:orders.eu", "zoe manage *"]


def test_view_is_an_unknown_action_below_level_11() -> None:
    replica = Replica(level=10)
    assert replica.refused(allow("ada view *")) == ("INVALID_ARGUMENT", {"field": "action"})
    replica.follow(11)
    replica.do(allow("ada view *"))
    assert shown(replica) == ["ada view *"]


def test_a_repeated_change_has_no_effect() -> None:
    replica = Replica()
    assert replica.run(allow("a publish b"), token("a")).access_changed
    before = replica.dump()
    again = replica.run(allow("a publish b"), disallow("a publish c"), revoke("b"), token("a", note="new"))
    # Each call stores its index, which also changes the hash of the state.
    before |= {table: replica.dump()[table] for table in (Table.CURSORS, Table.CLUSTER)}
    assert not any(result.HasField("error") for result in again.results)
    assert not again.access_changed
    assert replica.dump() == before


def test_long_names_are_kept_apart() -> None:
    replica = Replica()
    long = "ü" * 248  # more bytes than a key of the store may have
    replica.do(allow(f"{long}a publish {'p' * 249}", f"{long}b publish {'p' * 249}"))
    assert read_grants(replica.w) == [Grant(long + end, "publish", "p" * 249) for end in "ab"]


def test_the_last_administrator_stays() -> None:
    replica = Replica()
    replica.do(allow("ann manage *", "bob manage *", "cid manage orders.*", "cid publish *"))
    replica.do(disallow("ann manage *"))
    assert replica.refused(disallow("cid publish *", "bob manage *"))[0] == "FAILED_PRECONDITION"
    replica.do(encode_op(change(("cid manage *",), ("bob manage *",))))
    replica.do(disallow("cid manage *", other_admins=True))
    replica.do(disallow("cid publish *"))  # there was none before, either
    assert shown(replica) == ["cid manage orders.*"]


@pytest.mark.parametrize(
    ("op", "field"),
    [
        (change(("a,b publish c",)), "identity"),
        (change((" a publish c",)), "identity"),
        (change((f"{'a' * 250} publish c",)), "identity"),
        (change(("a publish orders/eu",)), "pattern"),
        (change(("a publish user:b",)), "pattern"),
        (change(("a publish b",), ("a publish b",)), "grants"),
        (
            log_pb2.Op(change_access={"allow": [access_pb2.Grant(identity="a", action=9, pattern="b")]}),
            "action",
        ),
        (log_pb2.Op(change_access={"allow": [access_pb2.Grant(identity="a", pattern="b")]}), "action"),
    ],
)
def test_a_grant_that_makes_no_sense(op: log_pb2.Op, field: str) -> None:
    reason, metadata = Replica().refused(encode_op(op))
    assert (reason, metadata["field"]) == ("INVALID_ARGUMENT", field)


def test_grants_and_tokens_are_bounded_in_number() -> None:
    replica = Replica(StateLimits(max_grants=3, max_tokens=2, max_grants_per_change=3))
    replica.do(allow("a publish b", "a publish c", "a publish d"))
    assert replica.refused(allow("a publish e")) == ("LIMIT_EXCEEDED", {"limit": "3"})
    replica.do(encode_op(change(("a publish e",), ("a publish d",))))
    four = allow("a publish b", "a publish b", "a publish b", "a publish b")
    assert replica.refused(four) == ("INVALID_ARGUMENT", {"field": "grants", "limit": "3"})
    replica.do(token("a"))
    replica.do(token("b"))
    assert replica.refused(token("c")) == ("LIMIT_EXCEEDED", {"limit": "2"})
    replica.do(token("b"))
    replica.do(revoke("a"))
    replica.do(token("c"))


def test_tokens_are_kept_until_they_are_revoked() -> None:
    replica = Replica()
    replica.do(token("b", expires_at_us=T0 + 10**9, note="of the nightly job"))
    replica.do(token("a"))
    first = log_pb2.TokenRow(
        id="b" * 12,
        secret_hash=b"b" * 32,
        identity="billing",
        created_at_us=T0 + 1000,
        expires_at_us=T0 + 10**9,
        note="of the nightly job",
    )
    assert read_token(replica.w, "b" * 12) == first
    assert [row.id[0] for row in read_tokens(replica.w)] == ["a", "b"]
    replica.do(revoke("b"))
    assert read_token(replica.w, "b" * 12) is None
    assert read_token(replica.w, "") is None
    assert read_token(replica.w, "x" * 600) is None


def test_expired_tokens_are_forgotten_as_others_are_added() -> None:
    replica = Replica()
    week_us = 7 * 24 * 3600 * 1_000_000
    letters = "abcdefghijklmnopqrstuvwxyz"
    for letter in letters:
        replica.do(token(letter, expires_at_us=0 if letter in "cz" else T0 + 10**9))
    replica.time_us += week_us
    replica.do(token("2"))
    assert len(read_tokens(replica.w)) == len(letters) + 1  # still listed
    replica.time_us += 10**9
    for number in "34":
        replica.do(token(number))
    assert "".join(row.id[0] for row in read_tokens(replica.w)) == "234cz"


def test_expired_tokens_make_room_at_once() -> None:
    replica = Replica(StateLimits(max_tokens=3))
    for letter in "abc":
        replica.do(token(letter, expires_at_us=T0 + 10**6))
    assert replica.refused(token("d"))[0] == "LIMIT_EXCEEDED"
    replica.time_us += 10**6
    replica.do(token("d"))
    assert [row.id[0] for row in read_tokens(replica.w)] == ["d"]
    assert not list(replica.w.scan(Table.TOKEN_AGES))


@pytest.mark.parametrize(
    ("op", "field"),
    [
        (token("A"), "id"),
        (token(id="short"), "id"),
        (token(secret_hash=b"short"), "secret_hash"),
        (token(identity="anonymous"), "identity"),
        (token(identity="a,b"), "identity"),
        (token(expires_at_us=T0), "expires_at_us"),
        (token(expires_at_us=-1), "expires_at_us"),
        (token(note="x" * 1001), "note"),
    ],
)
def test_a_token_that_makes_no_sense(op: bytes, field: str) -> None:
    reason, metadata = Replica().refused(op)
    assert (reason, metadata["field"]) == ("INVALID_ARGUMENT", field)


def test_a_token_id_cannot_be_reused_for_another_token() -> None:
    replica = Replica()
    replica.do(token("a"))
    assert replica.refused(token("a", identity="shipping"))[0] == "FAILED_PRECONDITION"
    assert replica.refused(token("a", secret_hash=b"x" * 32))[0] == "FAILED_PRECONDITION"


def test_a_late_retry_does_not_undo_a_newer_change() -> None:
    replica = Replica()

    def tried(framed: bytes, expected: int) -> bytes:
        wanted = log_pb2.Op.FromString(framed[8:])
        wanted.change_access.expected = expected
        return encode_op(wanted)

    def applied() -> int:
        return journal.read_meta(replica.w).last_index

    for given, taken in ((token("a"), revoke("a")), (allow("a publish b"), disallow("a publish b"))):
        arrived = applied()
        replica.do(tried(given, arrived))
        replica.do(tried(taken, applied()))
        assert replica.refused(tried(given, arrived))[0] == "UNAVAILABLE"
    arrived = applied()
    replica.do(tried(revoke("c"), arrived))  # whose addition has not come yet
    assert replica.refused(tried(token("c"), arrived))[0] == "UNAVAILABLE"
    arrived = applied()
    replica.do(tried(allow("a publish b"), arrived))
    replica.do(tried(allow("a publish c"), arrived))  # others may give meanwhile
    assert replica.refused(tried(disallow("a publish b"), arrived))[0] == "UNAVAILABLE"
    replica.do(tried(disallow("a publish b"), applied()))


def test_below_its_level_the_operation_is_unknown() -> None:
    replica = Replica(level=2)
    (unknown,) = replica.run(encode_op(log_pb2.Op())).results
    assert replica.run(allow("a publish b")).results == [unknown]
    with pytest.raises(
        FailedPreconditionError, match=r"level 3, and the cluster is at level 2.*cluster upgrade"
    ):
        check_level(log_pb2.Op(change_access={}), 2)
    replica.follow(3)
    check_level(log_pb2.Op(change_access={}), 3)
    replica.do(allow("a publish b"))


def test_fields_that_no_release_knows_are_not_stored() -> None:
    """Another release may know them: rows have to be the same."""
    replica, other = Replica(), Replica()
    plain = log_pb2.Op.FromString(change(("a publish b",)).SerializeToString())
    plain.change_access.add_token.CopyFrom(log_pb2.TokenRow(id="a" * 12, secret_hash=b"a" * 32, identity="i"))
    newer = log_pb2.Op.FromString(plain.SerializeToString())
    for message in (newer.change_access.add_token, newer.change_access.allow[0]):
        message.MergeFromString(b"\xfa\x06\x02ab")
    assert newer != plain
    replica.do(encode_op(plain))
    other.do(encode_op(newer))
    assert replica.dump() == other.dump()


def test_patterns() -> None:
    for pattern in ("*", "orders.*", "topic:*", "group:a-b_c", grants("a manage *.dead")[0].pattern):
        assert check_pattern(pattern) == pattern
