"""Typed tables in the replicated state.

- ``table`` reads and writes rows, and ``index`` keeps their secondary indexes.
- ``stored_form`` is the interface through which trials, migrations and index checks use both.
- ``pages`` reads a table or an index one page at a time.
- ``row_batches`` copies the rows of a page into the reply.
- ``index_functions`` inspects the function of an index, and ``fingerprint`` identifies what it computes.
- ``index_input`` decodes only those fields of a written row that the index functions read.
- ``atomic`` undoes a part of a command.
- ``row_loans`` detects a row that a command changed in place and did not store.
- ``row_contents`` lets that check skip the encoding of a row that is unchanged since its assignment.
"""
