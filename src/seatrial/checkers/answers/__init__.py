"""Judges the recorded answers to a system's declared reads, without knowing what they mean."""
