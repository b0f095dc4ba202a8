"""Holds the commands that this app adds to ``manage.py``."""
