"""Runs a node's Raft groups on top of its storage and transport."""
