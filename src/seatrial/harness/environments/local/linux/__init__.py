"""The Linux-specific mechanisms for injecting faults into processes."""
