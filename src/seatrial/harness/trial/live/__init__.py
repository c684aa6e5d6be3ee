"""Runs the load and the faults on a live cluster, and records what they show."""
