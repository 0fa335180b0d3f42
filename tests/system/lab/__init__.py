"""Clusters, and the neighbours that they talk to."""
