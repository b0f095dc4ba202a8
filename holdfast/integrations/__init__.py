"""Connects Holdfast to other libraries. Each adapter has an extra, and uses only the public client."""
