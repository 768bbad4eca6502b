"""The server's side of `operator raft recover`, which leaves its request in the data directory."""

import asyncio
import logging
import os
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from proconsul.domain.errors import DomainError
from proconsul.domain.operator import quorum_recovery as recovery
from proconsul.runtime import atomic_file, regular_file
from proconsul.runtime.polling import next_poll
from proconsul.server.operator import peers_file
from proconsul.server.standing.keeper import Standing
from proconsul.server.standing.poll import ServerPoll
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.server")

POLL_S = 2.0
REPORT_S = 0.5
"""The time in which the command prints the response. In a container, it ends with the agent."""


async def serve_recovery_requests(
    directory: Path, standing: Standing, poll: ServerPoll, stop: Callable[[Exception], None]
) -> None:
    """Polls for requests and responds to them, until it is cancelled. Raises `OSError` and `Halted`.

    `directory` is Raft's. `stop` stops the agent, whose supervisor then starts it again.
    """
    try:
        await _serve(directory, standing, poll, stop)
    except Exception:
        standing.is_recovering = False  # A full disk here must not block a recovery elsewhere.
        raise


async def _serve(
    directory: Path, standing: Standing, poll: ServerPoll, stop: Callable[[Exception], None]
) -> None:
    path = directory.parent / recovery.REQUEST_FILE
    await asyncio.to_thread(path.unlink, missing_ok=True)  # It may come from a restored disk.
    while True:
        await next_poll(POLL_S)
        # The kernel caches that a name is absent, so this test needs no disk and no thread.
        if not os.access(path, os.F_OK, follow_symlinks=False):
            continue
        if (request := await asyncio.to_thread(_take, path)) is None:
            continue
        # This precedes the poll, so at least one of two concurrent recoveries sees the other.
        standing.is_recovering = not request.is_dry_run
        response = await _evaluate(request, standing, poll)
        has_expired = time.time() > request.expires_s
        is_accepted = not (response.refusal or request.is_dry_run or has_expired)
        standing.is_recovering = is_accepted
        if has_expired:
            continue
        if is_accepted:
            own = response.own
            await asyncio.to_thread(peers_file.write_alone, directory, own.id, own.address)
        try:
            text = msgspec.json.encode(response).decode()
            await asyncio.to_thread(
                atomic_file.replace, path.with_name(recovery.RESPONSE_FILE), text
            )
            await asyncio.sleep(REPORT_S)
        finally:
            if is_accepted:
                reason = "`operator raft recover` needs a restart. Start this server again"
                stop(ProconsulError(reason))


def _take(path: Path) -> recovery.RecoveryRequest | None:
    try:
        content = regular_file.read(path)
        path.unlink()
        return msgspec.json.decode(content, type=recovery.RecoveryRequest)
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        log.warning("ignoring %s: %s", path, error)
        return None


async def _evaluate(
    request: recovery.RecoveryRequest, standing: Standing, poll: ServerPoll
) -> recovery.RecoveryResponse:
    listed = (await standing.report()).servers
    others = tuple(await poll.query_all(row.address for row in listed))
    own = await standing.report()
    silent = tuple(map(poll.name_of, recovery.silent_voters(own, others)))
    try:
        recovery.check_recovery(own, others, is_forced=request.is_forced)
    except DomainError as error:
        return recovery.RecoveryResponse(own, others, silent, str(error))
    return recovery.RecoveryResponse(own, others, silent)
