"""The workloads that use the Kafka protocol."""
