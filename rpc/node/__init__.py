"""Provides what all services share: the engine, the topology, the caller and errors on the wire."""
