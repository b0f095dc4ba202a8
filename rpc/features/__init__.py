"""Holds one folder for each feature, with the feature's service, job and engine."""
