"""Identifies callers, decides what they may do, and keeps the audit trail."""
