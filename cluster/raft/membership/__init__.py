"""Decides who belongs to the cluster, who votes, and how members and leaders are changed."""
