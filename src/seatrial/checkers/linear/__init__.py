"""Checks histories for linearizability."""
