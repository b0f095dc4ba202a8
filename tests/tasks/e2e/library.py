"""Stands for a library that has a task, and that is not an installed app."""

from holdfast.integrations.django.framework import base


@base.task
def index():
    return "indexed"


def __getattr__(name):
    if name == "lazy":
        return index
    raise AttributeError(name)
