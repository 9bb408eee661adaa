"""Fault injection for disks, the network, processes and membership."""
