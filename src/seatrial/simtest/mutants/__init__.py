"""Bugs planted in the server's source, to show that the simulator finds them."""
