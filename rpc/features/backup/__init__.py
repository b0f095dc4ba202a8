"""Streams a broker's state and the archive's objects to a backup."""
