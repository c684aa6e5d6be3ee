"""Presents a run directory as an HTML page and as console output."""
