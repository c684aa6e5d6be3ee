"""`seatrial up`: a cluster to develop and test against, with an API that breaks it from any language."""
