"""The environments in which a cluster runs: real processes, the exact engine and the simulator."""
