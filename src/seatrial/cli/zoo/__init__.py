"""`seatrial zoo`: reproduces known bugs of released systems."""
