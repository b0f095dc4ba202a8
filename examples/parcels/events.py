"""Defines the event that the API publishes and the worker reads."""

from pydantic import BaseModel


class StatusChanged(BaseModel):
    parcel: str
    status: str
