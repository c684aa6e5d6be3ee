"""The drivers of the built-in systems. They use only `seatrial.api`, so `examples/` links to them as models to copy."""
