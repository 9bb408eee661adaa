"""Keeps the code fingerprint of a test's state machine cheap.

The fingerprint covers the machine's whole top-level package, and every library that a file in it imports. For ``tests``
that includes Django, matplotlib and numpy, which cost each node several seconds. The tests of the fingerprint itself
use projects outside this package, so they see the unchanged survey.
"""

from replog.apply.deploys.loaded_code.survey import Survey


def skip_imports_of_unrelated_tests() -> None:
    """Follow only the imports of those files in ``tests`` that the machine reaches. All files are still hashed."""
    scan = Survey._scan

    def scan_if_related(self, file, *, is_reached):
        if is_reached or not file.module.startswith("tests."):
            return scan(self, file, is_reached=is_reached)
        self._scanned.add(file.path)
        return frozenset()

    Survey._scan = scan_if_related
