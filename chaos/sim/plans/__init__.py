"""Draws, stores and shrinks the plans that say what happens in a run."""
