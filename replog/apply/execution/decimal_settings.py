"""Gives a state machine's code the ``decimal`` settings in which the machine was created.

``decimal`` keeps its precision, rounding and traps in a context variable, and replog calls a state machine in an empty
``contextvars`` context. Without this module, a command would round otherwise than the rest of its application.
"""

import decimal
from collections.abc import Callable
from contextvars import copy_context

from replog.apply.deploys.versions import OWN_DECIMAL_SETTINGS
from replog.state_machine import cluster_version_of


def with_decimal_settings[T](
    settings: decimal.Context | None, state: object, function: Callable[..., T]
) -> Callable[..., T]:
    """Return ``function``, wrapped so that each call starts from ``settings`` and cannot change them for the next one.

    Args:
        settings: A machine's ``_replog_decimal``. With None, the calls get ``decimal.DefaultContext``.
        state: The state or view whose cluster version decides whether the settings apply.
    """
    if settings is None or cluster_version_of(state) < OWN_DECIMAL_SETTINGS:
        return function

    def call(*arguments: object) -> T:
        context = copy_context()
        context.run(decimal.setcontext, settings.copy())
        return context.run(function, *arguments)

    return call
