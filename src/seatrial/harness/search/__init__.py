"""`seatrial search`: looks for bugs without a plan, in trials that consist of short, checked episodes."""
