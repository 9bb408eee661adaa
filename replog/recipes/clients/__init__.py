"""The code that holds a lock or runs a job in the caller's process. It never runs inside ``apply``.

- ``locks_client`` and ``queue_client`` are the blocks and iterators that a program uses.
- ``job_batcher`` combines the commands of the workers that share a client.
- ``jobs_ahead`` holds the jobs that a worker has taken before it needs them.
- ``lease_machine`` decides when to acquire, renew and release a lease, with the commands of ``lease_requests``.
- ``lease_tasks`` and ``lease_threads`` do its I/O for async and blocking clients, and ``lease_sandbox`` for a
  sandbox. ``lease_link`` chooses between them.
- ``sandbox_activity`` wakes the workers that wait in a sandbox, and knows when all of them are idle.
"""
