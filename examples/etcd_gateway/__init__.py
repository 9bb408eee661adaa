"""A service with embedded replicas that speaks the coordination part of etcd's v3 JSON API. See README.md."""
