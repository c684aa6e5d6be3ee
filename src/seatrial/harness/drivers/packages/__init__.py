"""Installs the programs and libraries of a system into the cache."""
