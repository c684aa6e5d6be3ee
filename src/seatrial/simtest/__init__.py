"""The simulation tests of the built-in server."""
