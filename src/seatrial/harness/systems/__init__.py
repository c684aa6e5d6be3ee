"""The drivers that start and query each system under test."""
