"""Holdfast alone: publishing, replay, failover and memory."""
