"""The handlers of Kafka requests."""
