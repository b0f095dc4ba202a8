"""Runs the job of the tutorials on Holdfast and on three task queues."""
