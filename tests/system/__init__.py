"""Tests of whole clusters and commands, with real processes, sockets and disk faults."""
