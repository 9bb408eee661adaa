"""Converts typed values to and from JSON.

- ``json_form`` is the exact form, built from the forms of ``json_scalars`` and ``json_containers``.
- ``json_schemas`` describes that form as JSON Schema.
- ``cli_values`` reads the arguments of ``replog call``, and renders its output and that of ``replog watch``.
"""
