"""Decides which records consumers are sent, and when they count as processed; see DESIGN.md."""
