"""Leader election and failure detection.

``election`` runs the heartbeat rounds, and picks the node that campaigns. ``election_timeout`` decides that the leader
has failed: after ``election_rounds`` rounds without a sign of it, or when its connection closes. ``failure_detector``
extends that timeout while a large message or an fsync explains the silence. ``pause_tracker`` extends it while the
event loops of several voters pause. ``leader_health`` checks this node's own health, and ``leadership`` acts on all of
these.

A node can trail the others in five ways:

===========  ==================================================  ==================================================
Term         The node                                            Consequence
===========  ==================================================  ==================================================
lagging      has not applied what was chosen 0.5 s ago           It lets other candidates go first.
behind       lags, and has applied less than the leader          A fit leader refuses a transfer to it.
overtaken    has applied less than a fit voter                   Advancing within one slot is no longer progress.
far behind   needs a snapshot, or lacks more slots than it may   It fetches them before it can lead.
             accept ahead
catching up  has not applied what was chosen 2 s ago             It is not ready, and the cluster is degraded.
===========  ==================================================  ==================================================

A candidate also has the role ``CATCHING_UP`` while it fetches the chosen slots that phase 1 has revealed.
"""
