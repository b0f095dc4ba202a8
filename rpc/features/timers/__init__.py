"""Manages delayed records and schedules, and appends their records when they are due."""
