"""Parses whole stack traces, with their causes, to find the place at which an error began."""
