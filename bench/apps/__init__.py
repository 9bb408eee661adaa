"""The verified workloads of ``bench apps`` and ``bench log``, and their load generators for each system."""
