"""A feature-flag service in FastAPI. Each of its three processes embeds one replica.

Format the data directories once, and start each process with its own directory (README.md):

    REPLOG_DATA_DIR=data/n1 uvicorn feature_flags:app --port 8001 --timeout-graceful-shutdown 2

    curl -X PUT 'localhost:8001/flags/dark?value=on&expect=0'
    curl localhost:8002/flags/dark
    curl -N localhost:8003/watch
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

from fastapi import FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse
from fastapi.sse import EventSourceResponse, ServerSentEvent

import replog


@dataclass(frozen=True)
class Flag:
    value: str
    revision: int


class Flags(replog.Service):
    flags = replog.Table[str, Flag]()
    last_revision = replog.Table[None, int]()
    """All flags share this counter, so a flag that is deleted and set again repeats no revision."""

    @replog.command
    def set(self, name: str, value: str, expect: int | None = None) -> Flag:
        """Set a flag. With ``expect``, do so only if the flag has that revision; 0 means that it does not exist."""
        revision = self.flags[name].revision if name in self.flags else 0
        if expect not in (None, revision):
            raise replog.Rejected(f"{name} has revision {revision}")
        self.last_revision[None] = self.last_revision.get(None, 0) + 1
        self.flags[name] = flag = Flag(value, self.last_revision[None])
        return flag

    @replog.command
    def delete(self, name: str) -> None:
        self.flags.pop(name, None)

    @replog.query
    def get(self, name: str) -> Flag | None:
        return self.flags.get(name)


replica: replog.EmbeddedReplica


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    global replica
    async with replog.open_replica("cluster.toml", Flags(), exit_on_failure=True) as replica:
        yield


app = FastAPI(lifespan=lifespan)


@app.exception_handler(replog.ReplogError)
async def on_error(request: Request, error: replog.ReplogError) -> JSONResponse:
    """Answer 409 for a conflict, 504 if the command may have been applied, and 503 if it was not."""
    status = 409 if isinstance(error, replog.Rejected) else 503
    if isinstance(error, replog.OutcomeUnknown | replog.SessionExpired):
        status = 504
    return JSONResponse({"detail": str(error)}, status)


@app.put("/flags/{name}")
async def put(name: str, value: str, expect: int | None = None) -> Flag:
    return await replica.call(Flags.set, name, value, expect)


@app.delete("/flags/{name}")
async def delete(name: str) -> None:
    await replica.call(Flags.delete, name)


@app.get("/flags/{name}")
async def get(name: str) -> Flag:
    """Read a flag from this process's replica. The read sees every write that any process has acknowledged."""
    if (flag := await replica.call(Flags.get, name)) is None:
        raise HTTPException(404)
    return flag


@app.get("/watch", response_class=EventSourceResponse)
async def watch(request: Request) -> AsyncIterator[ServerSentEvent]:
    """Stream all flags and then every change. A browser that reconnects, to any process, resumes where it stopped."""
    try:
        batches = replica.watch(Flags.flags, after=request.headers.get("Last-Event-ID"))
    except ValueError:  # The id is not a cursor of this table, so start again with all flags.
        batches = replica.watch(Flags.flags)
    async for batch in batches:
        changes = {change.key: change.value for change in batch.changes}
        yield ServerSentEvent(id=batch.cursor, data={"reset": batch.reset, "changes": changes})
