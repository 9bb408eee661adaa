"""Test the real commands with bad names, arguments, environments, descriptors, disks and streams (``make edges``)."""
