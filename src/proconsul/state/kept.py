"""Keeps the snapshot records of features that we lack, byte for byte, for the way back to Consul.

No query reads them, so they have no effect here.
"""

from __future__ import annotations

from collections.abc import Iterator

from proconsul.domain.messages import MessageType
from proconsul.state.tables import Tables
from proconsul.state.transaction import Transaction

TYPES = frozenset(
    {
        MessageType.PEERING_WRITE,
        MessageType.PEERING_TRUST_BUNDLE_WRITE,
        MessageType.PEERING_SECRETS_WRITE,
        MessageType.RESOURCE_OPERATION,
        MessageType.CENSUS,
    }
)


def restore(tx: Transaction, type_: MessageType, body: memoryview) -> None:
    """Keeps one record of a snapshot."""
    tx.put(tx.t.kept, (type_, len(tx.t.kept)), bytes(body))


def dump(tables: Tables) -> Iterator[tuple[MessageType, bytes]]:
    """Returns the records as they are now, in their original order."""
    return iter([(MessageType(key[0]), body) for key, body in tables.kept.items()])
