"""Runs a Compose project: its services as fault targets, and its test template."""
