"""The HTTP gateway of ``replog dev``. It runs in the command's own process, and the cluster runs with or without it."""

from collections.abc import Sequence

lazy import trio

lazy from replog.gateway import Gateway, server
lazy from replog.gateway.callers import local_caller
lazy from replog.service.service import Service
lazy from replog.state_machine import StateMachine

from .gateway import GATEWAY_PORT


def gateway_obstacle(machine: StateMachine, *, is_secured: bool) -> str:
    """Return why a development cluster gets no gateway, or ""."""
    if not isinstance(machine, Service):
        return f"{type(machine).__name__} is not a replog.Service"
    return "it would bypass --tls; start `replog gateway` yourself" if is_secured else ""


class DevGateway:
    """Serves the gateway on loopback, unless there is an ``obstacle``.

    Attributes:
        url: Where it listens, or None.
    """

    def __init__(self, obstacle: str) -> None:
        self._obstacle = obstacle
        self.url: str | None = None
        self._port = 0
        """The port of the last run, which the next one keeps."""

    @property
    def absence(self) -> str:
        """Why there is no gateway, if ``url`` is None."""
        return f"none: {self._obstacle}"

    async def run(self, endpoints: Sequence[str], wants_usual_port: bool, task_status: trio.TaskStatus[None]) -> None:
        """Serve until cancelled. The task has started once it listens, or once it is clear that it cannot."""
        try:
            if not self._obstacle:
                await self._serve(endpoints, wants_usual_port, task_status)
        except ImportError as error:
            self._obstacle = f"cannot import {error.name}; run: pip install 'replog[web]'"
        except Exception as error:
            self._obstacle = f"it failed with {error!r}"
        finally:
            has_started, self.url = self.url is not None, None
        if not has_started:
            task_status.started()

    async def _serve(
        self, endpoints: Sequence[str], wants_usual_port: bool, task_status: trio.TaskStatus[None]
    ) -> None:
        app = Gateway(endpoints, authenticate=local_caller)
        try:  # any other fixed port could be one that another development cluster needs
            listener = server.listening_socket(("127.0.0.1", GATEWAY_PORT if wants_usual_port else self._port))
        except OSError:
            listener = server.listening_socket(("127.0.0.1", 0))
        with listener:
            url = server.url_of(listener)
            self._port = listener.getsockname()[1]
            self.url = url
            task_status.started()
            await server.serve(app, listener)
