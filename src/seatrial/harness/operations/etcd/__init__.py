"""The operations of etcd's API."""
