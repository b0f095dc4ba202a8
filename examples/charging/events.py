"""Declares the records. Those of the topic `sessions` have the session's id as their key."""

from dataclasses import dataclass
from typing import Literal


@dataclass
class Reading:
    session: str
    site: str
    wh: int  # The watt-hours since the previous reading.
    type: Literal["reading"] = "reading"


@dataclass
class Stopped:
    session: str
    type: Literal["stopped"] = "stopped"


@dataclass
class Timer:
    session: str
    armed_by: int  # The offset of the reading that has set this timer.
    type: Literal["timer"] = "timer"


@dataclass
class Start:
    charger: str
    session: str
