"""Cluster membership changes."""
