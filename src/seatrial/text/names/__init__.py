"""The meaning of each name that Seatrial prints."""
