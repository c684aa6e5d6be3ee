"""The full simulation level: the real server and unmodified third-party clients on simulated hosts and disks."""

from seatrial.simtest.full.run import run_case

__all__ = ["run_case"]
