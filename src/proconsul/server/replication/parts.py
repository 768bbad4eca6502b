"""Commits a replicated change that may be larger than one entry of the log."""

from collections.abc import Sequence
from contextlib import nullcontext
from copy import replace
from typing import TYPE_CHECKING, Any

from proconsul.domain.kv.sharing import KeyCopyRequest
from proconsul.domain.log.batch import BatchPart
from proconsul.domain.log.messages import MessageType

if TYPE_CHECKING:
    from proconsul.server.context import ServerContext


async def commit_parts(
    context: ServerContext, type_: MessageType, parts: Sequence[KeyCopyRequest | BatchPart]
) -> Any:
    """Numbers and proposes the parts. Returns the command's result. Raises Raft's errors and `StateError`.

    Only one command with several parts is proposed at a time, because the state machine discards an
    unfinished one when the first part of another arrives.
    """
    operation = context.rng.getrandbits(63)
    result = None
    async with context.exclusively("command in parts") if len(parts) > 1 else nullcontext():
        for sequence, part in enumerate(parts):
            numbered = replace(part, operation=operation, sequence=sequence, count=len(parts))
            result = await context.apply(type_, numbered)
    return result
