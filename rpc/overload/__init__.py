"""Limits what a broker accepts and sends: admission, quotas, backlog limits and load shedding."""
