"""Plants the bugs that the simulator must find."""
