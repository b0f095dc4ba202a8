"""A parcel service that carries each change from one table to another exactly once. See README.md."""
