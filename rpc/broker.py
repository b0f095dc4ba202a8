"""Exports ``Broker`` under its released path, for programs that embed a broker."""

from holdfast.rpc.process.broker import Broker

__all__ = ["Broker"]
