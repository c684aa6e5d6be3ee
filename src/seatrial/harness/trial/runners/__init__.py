"""Starts trials: one, many with consecutive seeds, or ever smaller ones."""
