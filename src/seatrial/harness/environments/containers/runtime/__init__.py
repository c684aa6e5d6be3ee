"""The program that creates and joins containers. It uses only the standard library, so that it starts quickly.

Invariant: it imports nothing once the root directory has changed.
"""
