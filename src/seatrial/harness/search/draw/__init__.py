"""Draws the trials of a search from its options and the facts about its system."""
