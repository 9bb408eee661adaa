"""What the command line and the gateway need from a service. Nothing here runs inside ``apply``.

So a release may change what these modules return without a new cluster version.

- ``json`` converts values to and from JSON and the text of the command line.
- ``queries`` has the built-in queries, which a node answers for a tool that lacks the service's classes.
- ``replay`` inspects the state of an offline replay.
- ``schema_report`` is ``replog schema check``.
"""
