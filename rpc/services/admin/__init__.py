"""Serves topics, cluster status and changes, access, quotas and backups."""
