"""Encodes and decodes parts of protobuf messages by hand, where message objects are too slow."""
