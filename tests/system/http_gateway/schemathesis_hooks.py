"""Adds to the valid requests of schemathesis what no schema can state.

Each gets its own idempotency key, or most would get 422. A cron expression must be one that names a real time,
and a time zone must exist.
"""

import uuid
from typing import Any

import schemathesis


@schemathesis.hook
def before_call(_context: object, case: Any, _kwargs: object) -> None:
    if case.meta.generation.mode.is_positive and "Idempotency-Key" in (case.headers or {}):
        case.headers["Idempotency-Key"] = str(uuid.uuid4())
    if case.meta.generation.mode.is_positive and case.path.endswith(".schedule"):
        case.body["cron"] = "0 3 * * *"
        if isinstance(case.body.get("zone"), str):
            case.body["zone"] = "Europe/Berlin"
