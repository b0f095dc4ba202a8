"""Takes the outcomes that members report."""
