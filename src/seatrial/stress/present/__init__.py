"""Presents a `StressResult`, and the progress towards it."""
