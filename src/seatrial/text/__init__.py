"""Formats text for messages and terminals."""
