"""Turns the engine into a broker: its gRPC services, its jobs and its links to other brokers."""
