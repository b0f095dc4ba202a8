"""Holds what all services stand on: the node, the declaration of calls, and the way in for records."""
