"""Plans the steps of routes, without I/O: see DESIGN.md."""
