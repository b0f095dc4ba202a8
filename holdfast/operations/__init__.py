"""Holds the rules for operators that the console and the command line share."""
