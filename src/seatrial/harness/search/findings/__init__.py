"""Turns the problems of runs into findings, and decides whether two failures are one bug."""
