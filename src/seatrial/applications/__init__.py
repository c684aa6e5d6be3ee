"""Tests an application that uses a cluster: feeds it, injects faults, and checks its effects."""
