"""The test harness: starts clusters, runs workloads, injects faults and reports the results."""
