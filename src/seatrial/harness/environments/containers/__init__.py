"""Runs nodes from container images and Compose files, without a daemon or root."""
