"""Damages the files of one broker of three, at seeded places, and judges each outcome."""
