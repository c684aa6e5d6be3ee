"""Socket-level networking for the server."""
