"""The application workloads of ``bench apps``, and their load generators for replog, PostgreSQL and etcd."""
