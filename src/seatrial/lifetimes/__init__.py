"""Ends tasks and processes when their owner ends."""
