"""The standard tests with which a search opens: their trials, their evidence and their state."""
