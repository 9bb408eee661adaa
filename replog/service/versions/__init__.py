"""Runs a service across a change of its version.

- ``migration`` rewrites rows and index entries, and ``upcoming_indexes`` builds the next version's indexes beforehand.
- ``converted_methods`` serves the callers of an earlier version through a migration's ``up`` and ``down``.
- ``caller_version_check`` refuses a caller whose version of a method has other types than the active version.
- ``lost_field_check`` fails a command that would reset a field which its caller does not know.
"""
