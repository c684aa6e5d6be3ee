"""The built-in systems. They use only `seatrial.api`, so `examples/` links to them as drivers to copy."""
