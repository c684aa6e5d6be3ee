"""The drivers that install, start and query each system under test. `registry` finds one by its name."""
