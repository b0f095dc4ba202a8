"""Enqueues the tasks that ``test_django.py`` expects, and checks the errors that a project gets."""

import asyncio
from datetime import timedelta

import library
import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.db import transaction
from django.utils import timezone

from holdfast.integrations.django import Backend
from holdfast.integrations.django.framework import base

from .tasks import add, flaky, greet, leave, no_task

with transaction.atomic():
    result = add.enqueue(1, b=2)
    assert result.enqueued_at is None
assert result.enqueued_at is not None
with transaction.atomic("other"):
    with transaction.atomic():
        add.enqueue("rolled ", "back")
    transaction.set_rollback(True, "other")
add.using(run_after=timezone.now() + timedelta(seconds=0.5)).enqueue("so", "on")
add.using(run_after=timezone.now() + timedelta(days=1)).enqueue("to", "morrow")
asyncio.run(greet.aenqueue("Zoë"))
flaky.enqueue()
leave.enqueue()
library.index.enqueue()

with pytest.raises(Exception, match="does not support setting priority"):
    add.using(priority=1)
no_task.__module__ = "__main__"
with pytest.raises(ImproperlyConfigured, match="out of the script"):
    base.task(no_task).enqueue()
with pytest.raises(ImproperlyConfigured, match="adress"):
    Backend("default", {"OPTIONS": {"adress": ""}})
with pytest.raises(CommandError, match="unknown queue 'post'"):
    call_command("holdfast_worker", "--queue", "post")
