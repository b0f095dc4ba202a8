"""Runs the asynchronous client on a thread, for programs without an event loop."""
