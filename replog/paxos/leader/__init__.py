"""Leader election and failure detection.

``election`` detects a dead leader: a node starts a ballot after ``election_rounds`` heartbeat rounds without a live
leader, or as soon as a quorum confirms the loss after the leader's connection has closed. ``failure_detector`` extends
that timeout while a large message or an fsync explains the silence. ``pause_tracker`` extends it while the event loops
of several voters pause. ``leader_health`` checks this node's own health, and ``leadership`` acts on all of these.
"""
