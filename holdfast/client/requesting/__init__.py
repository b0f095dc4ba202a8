"""The caller's side of request and reply."""
