"""Typed services: state machines written as classes with typed methods and tables.

A ``Service`` is an ordinary ``StateMachine``. This package turns its annotations into codecs once, when the class is
defined, and adds nothing to consensus or storage.

- ``shapes`` validates and encodes values, ``annotations`` derives shapes from type hints, and ``keys`` encodes keys.
- ``methods`` and ``rejections`` define requests and replies, and ``lookup`` finds a method's codec for a caller.
- ``table`` has tables and indexes, and ``context`` connects them to the running command.
- ``layout`` collects the members of a class, and ``service`` dispatches to them.
- ``schema`` detects changes that would reinterpret stored rows, and ``migration`` rewrites rows and indexes.
- ``shell`` answers the built-in queries of ``replog call``.
"""
