"""Declares the options of the commands that `parser` does not declare itself."""
