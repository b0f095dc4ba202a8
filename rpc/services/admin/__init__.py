"""Serves topics, schemas, cluster status and changes, access and quotas."""
