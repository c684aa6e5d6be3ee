"""The workloads for etcd."""
