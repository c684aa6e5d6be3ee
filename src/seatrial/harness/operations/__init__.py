"""A system's own operations: their declaration and sources, and the senders that log answers for `checkers.answers`."""
