"""Runs unmodified programs so that one seed always gives the same execution. `native/` holds the C source."""
