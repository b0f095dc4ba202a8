"""Finds the cluster and the credentials that a client or a command uses. Brokers do not need it."""
