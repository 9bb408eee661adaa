"""Benchmarks for replog, run with ``python -m bench``. They report figures and enforce no performance thresholds.

Python's sampling profiler shows no frame of a node's event loop. To profile it, call
``faulthandler.register(signal.SIGPROF, file, all_threads=False)`` and set ``signal.ITIMER_PROF`` when the node starts.
The file then gets the stack of whichever thread is using the CPU. For the rows of ``bench apps``, the leader's profile
is flat:

- ``read-64-clients``: running the queries takes 33% of the CPU time, socket writes 12%, and socket reads 3%.
- ``read-1``: running the query takes 16%, and socket writes 8%.
- ``save-1``: writing the journal takes 10%. The index check after an election takes 13%, until it has seen every row.

No other function takes more than 4% by itself.

These optimizations were measured and rejected:

- mypyc. No consistent gain in CPU per write.
- Cython. The simulator became 8% slower.
- PyPy. msgspec does not run on it. With a substitute, the simulator reached a third of CPython's rate.
- Asynchronous I/O (``io_submit``) for the journal. No measurable gain.
- ``O_DIRECT``. A write is 3 to 9% faster, which does not justify a second write path.
- Giving index functions the assigned row instead of a decoded one. It needs a check that the row equals its stored
  form. A row that fails that check is slower by a quarter.
- Decoding rows into their classes with msgspec. It saves 2 %, but is a second way to decode.
- Fewer Python calls around a query and around a row's decoder. No gain beyond the noise.
- Always writing on the leader's event loop. Up to 11% faster on shared cores, but the leader could neither apply during
  an fsync nor hand over if its disk hangs.
- Delaying the leader's own write of a single command. The reply waits for that write anyway.
- Sending every slot only to a minimal quorum. 5% less CPU at the same rate, but one follower then determines the
  latency.
- Waiting for all answered callers before closing a batch. 13 to 27% less throughput.
- Sizing the batch delay by the mean of recent batches, not the largest. Almost no gain.
- Client groups of 128 calls instead of 512. 3 to 7% less throughput: smaller batches need more slots and fsyncs.
- Preallocating the log in steps of 4 MiB. No gain.
- Blocking in the reactor's selector instead of in trio. 12% faster with one caller and at most 3% under load, but it
  needs trio's private API. A bounded wait through the public API gains 4% with one caller.
- Storing a large slot in contiguous LMDB pages. The search for free pages took up to 23% of the CPU.
- A GIL switch interval of 0.1 ms, or of 5 ms. 5 to 9% more CPU per write, and no gain, respectively.
- Sleeping between the rows of a flush, an idle I/O priority for it, or a flush every 0.6 s. No gain in the grown shop's
  p99 beyond the noise.
- CPU pinning, scheduler time slices, huge pages. No gain.
"""
