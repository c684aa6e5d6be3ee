"""The built-in server: a Raft-replicated log with Kafka and HTTP interfaces."""
