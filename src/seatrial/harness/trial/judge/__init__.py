"""Turns the record of a run into its result."""
