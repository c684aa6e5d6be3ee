"""One page for a cluster: one that runs (`seatrial up`), is on trial (`run --view`), or was (`seatrial view DIR`)."""
