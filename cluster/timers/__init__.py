"""Decides when delayed records and ticks of schedules are appended. See DESIGN.md."""
