"""Holds the rules and helpers that clients and brokers share. Every layer may use it."""
