"""TLS, user credentials and related security support for the server."""
