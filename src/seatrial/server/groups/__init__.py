"""The coordination of consumer groups."""
