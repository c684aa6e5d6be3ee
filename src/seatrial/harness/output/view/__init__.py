"""The web page of a cluster, for `seatrial up`, `seatrial run --view` and `seatrial view DIR`."""
