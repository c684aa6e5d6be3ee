"""Runs a cluster as real processes on this host."""
