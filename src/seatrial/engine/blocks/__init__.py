"""Finds the basic blocks of native programs for the engine, and maps them back to functions and source lines."""
