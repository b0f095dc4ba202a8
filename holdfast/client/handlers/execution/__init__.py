"""Provides the threads, timers and context variables with which users' functions run."""
