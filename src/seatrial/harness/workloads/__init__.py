"""Workloads: the operations that clients perform, how they are recorded, and how they are checked."""
