"""`seatrial stress`: runs the tests of a project under many repeatable schedules of their threads."""
