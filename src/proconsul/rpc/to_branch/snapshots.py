"""Saves the snapshot of a branch from another datacenter. No snapshot is ever sent to a branch."""

import asyncio

from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.operator.types import SAVE_OPS, SnapshotRequest, SnapshotResponse
from proconsul.net.stream import StreamError
from proconsul.rpc.dialer import Destination
from proconsul.rpc.snapshot_stream import (
    IDLE_S,
    RESPONSE_S,
    SnapshotBody,
    SnapshotFailed,
    SnapshotRelay,
    nothing,
)
from proconsul.rpc.to_branch.requests import TokenTranslation, translated
from proconsul.rpc.to_branch.responses import checked_error

ARCHIVE_BYTES_MAX = 1 << 30
"""The limit for a branch's snapshot, since a hostile branch could send an endless one."""


async def save_branch(
    relay: SnapshotRelay, to: Destination, request: SnapshotRequest, translation: TokenTranslation
) -> tuple[SnapshotResponse, SnapshotBody]:
    """Returns the response and an archive of limited size and duration. Raises `ProconsulError`."""
    branch = to.datacenter
    if request.op not in SAVE_OPS:
        raise PermissionDeniedError(
            f"{branch} is a branch, and a snapshot may hold the secrets of other datacenters:"
            " restore the branch's own snapshot on one of its machines"
        )
    try:
        async with asyncio.timeout(IDLE_S):
            response, archive = await relay.call(to, translated(request, translation), nothing())
    except SnapshotFailed as error:
        raise checked_error(str(error), branch) from None
    except TimeoutError:
        raise StreamError(f"the branch {branch} sent no snapshot in {IDLE_S:g}s") from None
    bare = SnapshotResponse(index=response.index, known_leader=response.known_leader)
    return bare, archive.limited(ARCHIVE_BYTES_MAX, RESPONSE_S)
