"""Holds what all commands share: options, help pages, questions and the connection to the brokers."""
