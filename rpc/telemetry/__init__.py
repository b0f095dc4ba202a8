"""Turns the layers' events and the engine's status into OpenTelemetry metrics and spans."""

from holdfast.rpc.telemetry.export import Telemetry, start
from holdfast.rpc.telemetry.gauges import BrokerGauges, FollowerLag, GroupLag, GroupMembers, GroupsMoment

__all__ = ["BrokerGauges", "FollowerLag", "GroupLag", "GroupMembers", "GroupsMoment", "Telemetry", "start"]
