"""Defines the values of the topics."""

import msgspec


class Issued(msgspec.Struct, tag="issued"):
    invoice: int
    customer: str
    cents: int


class Paid(msgspec.Struct, tag="paid"):
    invoice: int
    customer: str
    cents: int
    currency: str = "EUR"  # The default keeps events without this field readable.


class Entry(msgspec.Struct):
    customer: str
    cents: int


Event = Issued | Paid
