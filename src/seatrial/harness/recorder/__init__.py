"""Records the requests of a command for `seatrial up --record`, and reports what it understands of them."""
