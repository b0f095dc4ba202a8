"""Runs three brokers and a console on this machine, for ``holdfast up``."""
