"""Reads and writes text as people do: times, durations, sizes, places and files. Every layer may use it."""
