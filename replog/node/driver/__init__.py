"""The driver, which feeds events to the Paxos core and carries out its effects (sans-IO)."""
