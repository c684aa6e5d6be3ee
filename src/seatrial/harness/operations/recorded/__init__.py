"""Replays a recording of requests: it is sliced by object, and the slices are spliced and sent to fresh names."""
