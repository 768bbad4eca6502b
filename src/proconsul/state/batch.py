"""Applies the commands of a batch in one transaction, so that readers see all of them or none."""

from collections.abc import Callable, Sequence
from typing import Any

from proconsul.domain.base import bytes_of, decode
from proconsul.domain.log.batch import BATCHED_TYPES, BatchPart
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca.types import CARequest
from proconsul.state import acl, config_entries, connect, intentions
from proconsul.state.errors import StateError
from proconsul.state.transaction import Transaction
from proconsul.util.errors import WireError
from proconsul.wire.msgpack_depth import cut_deep_values

_COMMANDS: dict[int, Callable[[Transaction, bytes], Any]] = {
    MessageType.CONFIG_ENTRY: config_entries.apply_copy,
    MessageType.INTENTION: intentions.apply,
    MessageType.CONNECT_CA: lambda tx, body: connect.apply(tx, decode(body, CARequest)),
    **acl.COMMANDS,
}


def apply(tx: Transaction, parts: Sequence[BatchPart]) -> dict[int, str]:
    """Returns the reason for each refused command, by its position. Raises `WireError`.

    A refused command is left out, so that one row cannot hold up a revocation.
    """
    refusals = {}
    commands = (bytes_of(raw) for part in parts for raw in part.commands or ())
    for position, data in enumerate(commands):
        if not data or data[0] not in BATCHED_TYPES:
            raise WireError("a batch encloses another command than those of replication")
        savepoint = tx.savepoint()
        try:
            _COMMANDS[data[0]](tx, cut_deep_values(data[1:]))
        except StateError as error:
            tx.rollback(savepoint)
            refusals[position] = str(error)
    return refusals
