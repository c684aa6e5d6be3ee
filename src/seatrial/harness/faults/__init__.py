"""The faults, and the plans that schedule them."""
