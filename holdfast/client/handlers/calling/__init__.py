"""Makes one call of a handler, and reports it in traces and logs."""
