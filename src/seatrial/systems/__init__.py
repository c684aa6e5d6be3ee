"""The drivers of the built-in systems.

They use only the public `seatrial.api`, so users can copy them as templates. `seatrial examples` writes them out.
"""
