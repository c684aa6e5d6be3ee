"""The checkers for the Kafka workloads."""
