"""Turns the command of a user into the tests that are run, and builds them if necessary."""
