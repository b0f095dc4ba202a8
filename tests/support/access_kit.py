"""Grants and tokens in the log."""

from __future__ import annotations

from holdfast.cluster.commands import encode_op
from holdfast.v1 import access_pb2, log_pb2

ACTIONS = {
    "publish": access_pb2.ACTION_PUBLISH,
    "consume": access_pb2.ACTION_CONSUME,
    "manage": access_pb2.ACTION_MANAGE,
    "view": access_pb2.ACTION_VIEW,
}


def grants(*texts: str) -> list[access_pb2.Grant]:
    """Each is written as in the command line: ``billing publish orders.*``."""
    split = [text.rsplit(" ", 2) for text in texts]
    return [access_pb2.Grant(identity=i, action=ACTIONS[a], pattern=p) for i, a, p in split]


def change(
    allow: tuple[str, ...] = (), disallow: tuple[str, ...] = (), *, other_admins: bool = False
) -> log_pb2.Op:
    op = log_pb2.ChangeAccessOp(
        allow=grants(*allow), disallow=grants(*disallow), has_other_admins=other_admins
    )
    return log_pb2.Op(change_access=op)


def allow(*texts: str) -> bytes:
    return encode_op(change(texts))


def disallow(*texts: str, other_admins: bool = False) -> bytes:
    return encode_op(change((), texts, other_admins=other_admins))


def token(letter: str = "a", /, **fields: object) -> bytes:
    """Adds the token whose id is twelve times a letter."""
    row = log_pb2.TokenRow(id=letter * 12, secret_hash=letter.encode() * 32, identity="billing")
    for name, value in fields.items():
        setattr(row, name, value)
    return encode_op(log_pb2.Op(change_access=log_pb2.ChangeAccessOp(add_token=row)))


def revoke(letter: str) -> bytes:
    return encode_op(log_pb2.Op(change_access=log_pb2.ChangeAccessOp(revoke_token=letter * 12)))
