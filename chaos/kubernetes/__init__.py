"""``make kubernetes-test``: follows the manual for Kubernetes under load, in a real cluster."""
