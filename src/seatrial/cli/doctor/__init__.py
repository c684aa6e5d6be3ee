"""`seatrial doctor`: checks that run before any trial, and the fix for each problem."""
