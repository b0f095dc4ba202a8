"""Does the work of commands that need more than one call of the client."""
