"""Runs a network of car chargers, as an example of processes with state. See docs/build/stateful.md."""
