"""Runs a client as a worker process, for ``holdfast run`` and ``manage.py holdfast_worker``."""
