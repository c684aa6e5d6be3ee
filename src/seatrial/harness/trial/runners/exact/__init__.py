"""Runs, stores and replays a trial under the engine."""
