"""The deployment files in examples/, run as plain processes in namespaces."""
