"""Implements consensus, the deterministic state machine and delivery."""
