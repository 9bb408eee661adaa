"""Tests of examples/etcd_gateway. The ``check_`` modules need other programs, and have make targets of their own."""
