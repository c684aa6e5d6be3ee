"""Follows a lost, stale or diverged write through the files and messages of the nodes, and names the broken rule."""
