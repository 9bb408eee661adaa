"""The requests and replies of a service's methods.

- ``methods`` has the decorators, and encodes a call and its result. ``rejections`` encodes a ``Rejected`` exception.
- ``method_lookup`` finds the codec of the method that a caller names.
- ``parameter_defaults`` replaces a default that is a set or a ``pydantic.Field``.
- ``large_results`` encodes a long list in steps.
- ``optional_fields`` lists the optional fields of a call's records, so that a node can tell which ones a caller lacks.
"""
