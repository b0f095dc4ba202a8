"""Defines what the handlers share. A larger service would keep its database pool here."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TextIO


@dataclass(frozen=True)
class Resources:
    euros_per_unit: Mapping[str, float]
    report: TextIO
