"""Declares each setting of topics and groups once. Every layer may use it."""
