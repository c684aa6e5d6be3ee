"""The generators of episodes. `faults.catalogue` has a row for each."""
