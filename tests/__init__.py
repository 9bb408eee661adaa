"""replog's tests."""

import sys

# Every node that runs a state machine of this package passes here, in any process. A program that has not imported
# replog yet may be a test of that import.
if "replog" in sys.modules:
    from .fingerprint_scope import skip_imports_of_unrelated_tests

    skip_imports_of_unrelated_tests()
