"""The conformance drill for a client in any language; docs/reference/conformance.md has its contract."""
