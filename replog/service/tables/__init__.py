"""Typed tables in the replicated state.

- ``table`` reads and writes rows, and ``index`` keeps their secondary indexes.
- ``pages`` reads a table or an index one page at a time.
- ``atomic`` undoes a part of a command.
- ``row_loans`` detects a row that a command changed in place and did not store.
"""
