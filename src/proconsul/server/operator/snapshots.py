"""Saving and restoring the state of all servers (agent/consul/snapshot_endpoint.go, snapshot/).

A request is forwarded to its datacenter, and there to the leader. Archives are passed on in chunks and kept
in temporary files, not in memory. `restore` carries out a restore on the leader.
"""

import asyncio
import io
import os
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from typing import IO, BinaryIO, cast

from proconsul.compat.releases import CONSUL_1_16, Release, snapshot_reader
from proconsul.domain import errors
from proconsul.domain.errors import DomainError
from proconsul.domain.golang.json import to_json
from proconsul.domain.mesh.config_entries.datacenter_group import not_a_datacenter
from proconsul.domain.operator.types import (
    SAVE_OPS,
    SnapshotOp,
    SnapshotRequest,
    SnapshotResponse,
)
from proconsul.net.stream import PushStream
from proconsul.raft.node import RaftNode
from proconsul.raft.snapshots import Snapshot
from proconsul.rpc.dialer import Dialer, HopError
from proconsul.rpc.from_branch.rules import refusal
from proconsul.rpc.snapshot_stream import SnapshotBody, SnapshotRelay, serve
from proconsul.rpc.to_branch.snapshots import save_branch
from proconsul.runtime.workers import WorkerPool, load
from proconsul.server.acl.branch_view import translation_for
from proconsul.server.archive_files import (
    ARCHIVE_MODULE,
    READ_BYTES,
    closing_on_thread,
    temporary_file,
)
from proconsul.server.capabilities.snapshot_forms import rewritten_for
from proconsul.util.errors import ProconsulError
lazy from proconsul.raft.snapshot_archive import ArchiveError, ArchiveMeta, write_archive
lazy from proconsul.server.context import ServerContext
lazy from proconsul.server.operator.restore import Restorer
lazy from proconsul.server.routes import ServerRoutes

SAVES_MAX = 2
"""The most archives at a time, until their last byte is read. Each one needs a file and threads."""
SAVE_WAIT_S = 30.0
"""The longest time that a further request waits."""


class Snapshots:
    """Saves and restores the state, or asks another server to."""

    def __init__(
        self,
        context: ServerContext,
        raft: RaftNode,
        routes: ServerRoutes,
        dialer: Dialer,
        restorer: Restorer,
    ) -> None:
        self._restorer = restorer
        self._context = context
        self._raft = raft
        self._routes = routes
        # With common slots, two followers that pass requests to each other would wait for each other.
        self._to_leader = SnapshotRelay(dialer)
        self._to_others = SnapshotRelay(dialer)
        self._to_branches = SnapshotRelay(dialer)
        self._saves = asyncio.Semaphore(SAVES_MAX)
        self._scratch = WorkerPool("snapshot-scratch", SAVES_MAX, calls_max=SAVES_MAX)

    async def serve(self, stream: PushStream) -> None:
        """Answers the one request of a snapshot connection."""
        audit = self._context.audit
        await serve(stream, self if audit is None else audit.snapshots(self, stream.peer))

    async def snapshot(
        self, request: SnapshotRequest, body: AsyncIterator[bytes]
    ) -> tuple[SnapshotResponse, SnapshotBody]:
        """Returns the response and the archive, which the caller must read to the end or close."""
        routes = self._routes
        if request.datacenter not in ("", self._context.datacenter):
            if self._context.groups.find(request.datacenter):
                raise not_a_datacenter(request.datacenter)
            if self._context.is_branch:
                raise refusal(self._context.datacenter, "save or restore a snapshot")
            return await self._to_datacenter(request, body)
        if not routes.is_leader and (not request.allow_stale or self._raft.is_rebuilding):
            leader = routes.leader()
            if leader is None:
                raise errors.NoLeaderError
            return await self._to_leader.call(leader, request, body)
        authorizer = routes.resolve_token(request.token)
        if authorizer is None:
            authorizer = await routes.resolve_token_later(request.token)
        if not authorizer.snapshot():
            raise authorizer.denial(errors.MissingPermissionError("acl:write"))
        if request.op in SAVE_OPS:
            return await self._save(request)
        if request.op not in tuple(SnapshotOp):
            raise DomainError(f'unrecognized snapshot op "{request.op}"')
        if request.allow_stale:
            raise DomainError("stale not allowed for restore")
        report = await self._restorer.restore(request, body)
        # It is JSON in the body, because Consul passes that on unchanged.
        return SnapshotResponse(), _body_of(to_json(report))

    async def _to_datacenter(
        self, request: SnapshotRequest, body: AsyncIterator[bytes]
    ) -> tuple[SnapshotResponse, SnapshotBody]:
        failure: ProconsulError = errors.NoPathToDatacenterError()
        for to in self._routes.servers(request.datacenter):
            translation = translation_for(self._context, to.datacenter)
            try:
                if translation:
                    return await save_branch(self._to_branches, to, request, translation)
                return await self._to_others.call(to, request, body)
            except HopError as error:
                # Nothing of the body was read yet, so another server can be asked.
                failure = error
                self._routes.failed_server(to)
        raise failure

    # -- saving

    async def _save(self, request: SnapshotRequest) -> tuple[SnapshotResponse, SnapshotBody]:
        try:
            async with asyncio.timeout(SAVE_WAIT_S):
                await self._saves.acquire()
        except TimeoutError:
            raise DomainError(
                f"{SAVES_MAX} snapshots are being saved by this server already: try again later"
            ) from None
        with ExitStack() as undone:
            undone.callback(self._saves.release)
            archive = undone.enter_context(closing_on_thread(temporary_file()))
            response = await self._archive(request, archive)
            held = undone.pop_all()
        return response, SnapshotBody(
            lambda: asyncio.to_thread(archive.read, READ_BYTES), held.close
        )

    @asynccontextmanager
    async def temporary_archive(
        self, directory: str, timeout_s: float
    ) -> AsyncIterator[tuple[int, int]]:
        """Yields the index of a consistent snapshot, and the descriptor of a file with its archive.

        It is for the leader's own use, and checks no token. "" is the system's temporary directory.
        Raises `ProconsulError`, `TimeoutError` and `OSError`.
        """
        with ExitStack() as stack:
            async with asyncio.timeout(timeout_s):
                file = await self._scratch.run(temporary_file, directory or None)
                stack.enter_context(closing_on_thread(file))
                response = await self._archive(SnapshotRequest(), file)
                await self._scratch.run(file.flush)
            yield response.index, file.fileno()

    async def _archive(self, request: SnapshotRequest, archive: IO[bytes]) -> SnapshotResponse:
        """Fills `archive`, and rewinds it."""
        is_named = request.op == SnapshotOp.SAVE_FOR_CONSUL
        reader = snapshot_reader(request.for_consul or "") if is_named else CONSUL_1_16
        await load(ARCHIVE_MODULE)
        if not request.allow_stale:
            await self._context.consistent_read()
        known_leader, last_contact_ns = self._context.contact()
        try:
            snapshot, state = await self._raft.open_snapshot()
        except ProconsulError as error:
            raise DomainError(f"Raft error when taking snapshot: {error}") from error
        try:
            with closing_on_thread(state):  # a newer snapshot may have replaced it meanwhile
                await asyncio.to_thread(_write, cast("BinaryIO", archive), snapshot, state, reader)
            archive.seek(0)
        except (OSError, ArchiveError) as error:
            raise DomainError(f"failed to write snapshot file: {error}") from error
        return SnapshotResponse(
            index=snapshot.meta.index, known_leader=known_leader, last_contact_ns=last_contact_ns
        )


def _write(archive: BinaryIO, snapshot: Snapshot, stored: BinaryIO, reader: Release) -> None:
    with rewritten_for(reader, stored) as state:
        size = snapshot.size if state is stored else os.fstat(state.fileno()).st_size
        write_archive(archive, _meta(snapshot, size), state, int(time.time()))


def _meta(snapshot: Snapshot, size: int) -> ArchiveMeta:
    meta = snapshot.meta
    return ArchiveMeta(
        id=snapshot.path.name,
        index=meta.index,
        term=meta.term,
        configuration=meta.configuration,
        configuration_index=meta.configuration_index,
        size=size,
    )


def _body_of(data: bytes) -> SnapshotBody:
    source = io.BytesIO(data)

    async def read() -> bytes:  # noqa: ASYNC124 - a response is read by waiting
        return source.read(READ_BYTES)

    return SnapshotBody(read, lambda: None)
