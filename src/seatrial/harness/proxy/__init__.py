"""A Toxiproxy-compatible TCP proxy with extensions, and a client for both servers.

`python -m seatrial.harness.proxy` runs the server, and `seatrial.harness.proxy.client` is the client. Nothing is
re-exported here, so that importing one does not load the other.
"""
