"""Parsers and error messages for user input: names, durations, sizes and hand-edited files."""
