"""`seatrial explore`: crashes a node at each file operation, and fails each operation."""
