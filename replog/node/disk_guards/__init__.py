"""The guards that keep a node with a wiped, rolled-back or copied disk from voting (P9 in docs/internals/protocol.md).

Such a node may have forgotten a promise or a vote, and its own disk shows no trace of that. So each guard compares the
disk with what another process remembers or answers.

| Case                      | Evidence                             | Decides                 | Asks                 |
| ------------------------- | ------------------------------------ | ----------------------- | -------------------- |
| A peer was wiped          | Its handshake has a new incarnation  | node.handshake_decision |                      |
| This node was wiped       | A peer remembers another incarnation | wiped_disk_detector     | wiped_disk_probe     |
| All founders were wiped   | A member of the first cluster dials  | second_founding         |                      |
| This node was rolled back | A peer remembers a higher watermark  | paxos.disk_rollback     | disk_rollback_check  |
| A peer is a copy          | Another process is at its address    | copy_decision           | copy_guard           |
| This node is a copy       | Another process is at our address    | copy_decision           | embedding.copy_check |
| A known copy starts again | Its directory has a mark             | storage.datadir         |                      |

The modules that decide do no I/O. A name with a dot is in another layer:

- ``paxos.disk_rollback`` is part of the core, which records the watermarks. ``node.driver.peer_handler`` holds the
  suspected rollbacks, because it drops the peers' messages while there is one.
- ``storage.datadir`` checks the ``copy_mark`` before a node exists, and stores the incarnations in ``known_peers``.
- ``node.handshake_decision`` checks a peer's incarnation along with the rest of its handshake.
- ``embedding.copy_check`` needs the whole node, which it stops.
"""
