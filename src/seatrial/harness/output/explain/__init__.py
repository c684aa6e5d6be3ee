"""Says what the operations behind an anomaly have in common, from the records of the run."""
