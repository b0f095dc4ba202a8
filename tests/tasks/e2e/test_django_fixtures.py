"""A Django project's own tests enqueue tasks at the broker of the pytest fixtures."""

import subprocess
import sys

TESTS = """
import django.conf, pytest
django.conf.settings.configure(TASKS={"default": {"BACKEND": "holdfast.integrations.django.Backend"}})
from holdfast.integrations.django.framework import base

@base.task
def welcome(): ...

@pytest.mark.parametrize("turn", [1, 2])
def test_enqueue(holdfast_bus, turn):
    welcome.enqueue()
    assert len(list(holdfast_bus.replay("tasks.default"))) == 1
"""


def test_each_test_enqueues_at_its_own_broker(tmp_path):
    (tmp_path / "test_shop.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "holdfast.testing.fixtures"]
    subprocess.run(command, cwd=tmp_path, check=True, timeout=120)
