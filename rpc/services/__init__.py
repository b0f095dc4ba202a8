"""Implements the gRPC services, one folder for each subject."""
