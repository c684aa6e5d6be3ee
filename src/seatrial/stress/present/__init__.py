"""Presents a `StressResult`."""
