"""The partitions that a node hosts."""
