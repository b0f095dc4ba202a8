"""Reports the client's metrics and spans."""
