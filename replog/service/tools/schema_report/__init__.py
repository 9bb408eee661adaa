"""``replog schema check`` and ``replog schema dump``.

- ``report`` applies the rules of ``replog.service.schema`` and orders the steps of the deploy.
- ``table_changes`` and ``method_changes`` add the advice to a ``comparison``, with code from ``code_writer``.
- ``unfinished_code`` finds declarations whose code would fail once it is deployed.
- ``schema_file`` is the file of ``replog schema dump``.
"""
