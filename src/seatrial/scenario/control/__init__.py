"""`seatrial up`: a cluster for development and testing, with an HTTP API for injecting faults from any language."""
