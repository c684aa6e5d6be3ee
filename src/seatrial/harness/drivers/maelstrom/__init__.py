"""Runs unchanged Maelstrom node programs: `--system 'maelstrom:COMMAND'`.

Each node is an ordinary process tree, so process, disk and clock faults apply. Its stdin and stdout are named pipes to
a router in the harness, which carries every message and applies the network faults.
"""
