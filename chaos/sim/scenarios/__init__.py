"""Plays the runs that follow a script, such as a restore or the loss of a site."""
