"""A network namespace for each node, and the network between them, which can block, drop, delay and copy packets.

A separate process (`daemon`) creates it, and it exists only as long as that process and the nodes.
"""
