"""Lets pickles load that releases 0.1 and 0.3 wrote, which name this module as the home of their classes."""

from holdfast.client.model.types import *  # noqa: F403
