"""Describes a trial, fills in its defaults and resolves its names."""
