"""Applies chosen slots to the state machine: in order, exactly once, and with the same result on every replica.

``applier`` is the entry point, ``executor`` runs the commands, and ``state_access`` is their view of the state.
Only ``ahead`` has results that the log has not chosen.

A retried command runs only once because of ``sessions``. Each command carries a session id and a sequence number, and
the replicated session table holds each session's last sequence number and its unacknowledged replies.
``session_handler`` answers a duplicate from that table instead of running it again.
"""
