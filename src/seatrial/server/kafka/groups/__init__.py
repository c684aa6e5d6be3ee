"""The protocols of Kafka's consumer groups."""
