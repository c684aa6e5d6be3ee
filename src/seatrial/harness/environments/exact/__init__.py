"""Runs unmodified programs so that one seed always gives the same execution. `engine/` holds the C source."""
