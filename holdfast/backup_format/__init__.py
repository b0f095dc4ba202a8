"""Reads and writes the files of a backup, for the client and for restores."""
