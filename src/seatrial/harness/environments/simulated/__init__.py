"""Runs a cluster of the built-in server in the simulator."""
