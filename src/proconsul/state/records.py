"""Stores the portable records, and converts them from and to their form in the log and in snapshots.

Consul 1.8 stops at a snapshot with system metadata, but passes on the states of CA providers without reading
them. Portable records therefore travel in that message. Subsystems see only a `Record`.
"""

from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.operator.scheduled_snapshots import (
    PROTECTION_RECORD,
    ROOTS_RECORD,
    SCHEDULE_RECORD,
)
from proconsul.domain.system_metadata import PORTABLE_PREFIX, SystemMetadataEntry
from proconsul.state.tables import Tables
from proconsul.state.transaction import Transaction


def command(key: str, value: str) -> ca.CARequest:
    """Returns the command that writes a record. An empty value deletes it."""
    op = ca.CA_SET_PROVIDER_STATE if value else ca.CA_DELETE_PROVIDER_STATE
    return ca.CARequest(op=op, provider_state=message(key, value))


def is_about_snapshots(request: object) -> bool:
    """Returns True for a command that only notes the outcome of a scheduled snapshot."""
    state = request.provider_state if isinstance(request, ca.CARequest) else None
    keys = (PORTABLE_PREFIX + name for name in (SCHEDULE_RECORD, PROTECTION_RECORD, ROOTS_RECORD))
    return state is not None and state.id in keys


def message(key: str, value: str) -> ca.CAConsulProviderState:
    """Returns the message that carries a record."""
    return _to_wire(SystemMetadataEntry(key, value))


def insert(tx: Transaction, state: ca.CAConsulProviderState) -> bool:
    """Stores the record that a message carries. Returns False if it is the state of a real provider."""
    if not state.id.startswith(PORTABLE_PREFIX):
        return False
    row = SystemMetadataEntry(state.id, state.root_cert, state.create_index, state.modify_index)
    tx.put(tx.t.portable_records, row.key, row)
    return True


def dump(tables: Tables) -> list[ca.CAConsulProviderState]:
    """Returns the messages for a snapshot."""
    return list(map(_to_wire, tables.portable_records.values()))


def _to_wire(row: SystemMetadataEntry) -> ca.CAConsulProviderState:
    return ca.CAConsulProviderState(
        id=row.key,
        root_cert=row.value,
        create_index=row.create_index,
        modify_index=row.modify_index,
    )
