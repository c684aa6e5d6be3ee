"""A client of any server that speaks RESP, the protocol of Redis. It learns the commands from the server."""
