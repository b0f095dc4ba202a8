"""Keeps the files of backups and archives in a directory or an object store."""
