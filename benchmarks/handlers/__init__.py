"""``python -m benchmarks handlers``: the speed of handlers, beside NATS."""
