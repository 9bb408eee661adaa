"""Checks that the results of the application's code depend only on the log.

- ``attributes`` and ``process_variables`` fail a command that keeps data outside the state. ``attribute_check`` warns
  of changes deeper inside an attribute.
- ``detector`` records nondeterministic calls. ``sources`` lists them, and ``call_sites`` finds the responsible line.
- ``line_budget`` stops code that does not end.
"""
