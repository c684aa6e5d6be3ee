"""Runs a Compose project: its replicas as nodes, its other services beside them, and its test template."""
