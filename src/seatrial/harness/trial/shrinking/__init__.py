"""Reduces a failure to a short script of faults, and measures whether that script still fails."""
