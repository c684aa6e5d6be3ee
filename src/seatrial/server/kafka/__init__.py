"""The server's Kafka interface."""
