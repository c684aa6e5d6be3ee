"""Checks transactions for isolation anomalies."""
