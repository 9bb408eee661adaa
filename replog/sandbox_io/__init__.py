"""What lets programs that wait, such as workers and watchers, run against a ``replog.testing.Sandbox``.

- ``activity`` wakes the threads and tasks that wait, and knows when all workers are idle.
- ``async_client`` is the client that ``Sandbox.async_client`` returns.
- ``watches`` serves ``watch`` from the sandbox's state.
"""
