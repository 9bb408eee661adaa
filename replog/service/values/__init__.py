"""Validates values and converts them to and from their stored form. That form is a stored format.

- ``value_codecs`` has the shapes, which validate and encode values. ``annotations`` derives them from type hints.
- ``record_kinds`` inspects record classes, and ``record_codecs`` generates their conversions with ``source_code``.
- ``field_changes`` has ``Stored`` and ``dropped``, which keep the stored form of a record class that has changed.
- ``unstored_fields`` guards the fields with ``init=False``. ``varying_values`` finds values such as ``datetime.now()``.
- ``syntax_trees`` finds the source of the application's functions, and ``code_objects`` their bytecode.
- ``fast_decoding`` decodes the usual rows and replies, with the type checks in C.
- ``constraints`` checks the constraints in ``Annotated``, before a call enters the log.
- ``pydantic_models`` has the codecs of pydantic's classes, and ``pydantic_validation`` lets pydantic validate a call.
- ``pydantic_schemas`` derives the validators that check an instance again.
- ``ordered_sets`` and ``time_zones`` replace two kinds of value that would differ between hosts.
- ``keys`` encodes keys so that they sort as in Python.
- ``codec_rules`` selects the rules of the cluster version in force.
- ``lazy_annotations`` handles Python's lazy evaluation of annotations.
"""
