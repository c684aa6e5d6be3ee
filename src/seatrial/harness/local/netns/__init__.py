"""A network namespace for each node, and the network between them: packets are cut, lost, delayed and doubled there.

It is made by a process of its own (`process`), and lives no longer than that and the nodes.
"""
