"""Shows the event loop this node's engine, its cluster and its callers."""
