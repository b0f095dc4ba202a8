"""Makes, compares and applies the JSON Schemas of topics. See DESIGN.md."""
