"""Mutants: deliberate bugs in the server's source, which show that the simulator detects real ones."""
