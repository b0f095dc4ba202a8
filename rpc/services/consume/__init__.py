"""Serves subscriptions, Receive and replays."""
