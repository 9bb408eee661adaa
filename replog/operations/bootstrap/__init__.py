"""Bootstrap mode: a start that is safe to repeat with the same settings, whatever the data directory holds.

- ``decision`` chooses between founding, joining and waiting. It does no I/O.
- ``blank_start`` runs that decision until a blank directory is formatted.
- ``listener`` answers other nodes and health probes in the meantime.
- ``own_membership_updates`` runs beside the node, and makes it the only member with its label, as a voter.
- ``second_cluster`` stops a lone founder that turns out to have founded its cluster a second time.
- ``requests`` sends the questions and the membership changes.

docs/internals/bootstrap.md explains why this is safe.
"""
