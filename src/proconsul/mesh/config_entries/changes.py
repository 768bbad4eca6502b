"""The checks of the changes in a transaction. Its review makes the same ones."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from copy import replace

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog.bounds import excess_in_entry
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.entry import ConfigEntryError
from proconsul.domain.mesh.config_entries.forms import make
from proconsul.domain.mesh.config_entries.transaction import (
    KEEP,
    TransactionChange,
)
from proconsul.mesh.config_entries import admission
from proconsul.mesh.config_entries.destinations import require_replaceable
from proconsul.mesh.config_entries.devices import check_device_names
from proconsul.mesh.config_entries.extensions import check_extension_support
from proconsul.mesh.config_entries.holding import require_holding
from proconsul.mesh.config_entries.intentions import require_datacenter_support, validate_entry
from proconsul.mesh.config_entries.trial import try_changes
from proconsul.runtime.scheduler import checkpoint
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, refuse
from proconsul.state.table import METADATA


async def validated(
    context: ServerContext, change: TransactionChange, authorizer: Authorizer
) -> TransactionChange:
    """Returns the change with a normalised entry, if that is valid regardless of other entries."""
    with _naming(change):
        if change.entry is not None:
            refuse(excess_in_entry(change.entry))
            change = replace(change, entry=change.entry.normalize())
        _authorize(context, change, authorizer)  # before the work of parsing patterns and keys
        if (entry := change.entry) is not None:
            admission.require_known_fields(entry)
            admission.require_visible_names(context.store, entry)
            await validate_entry(entry)
            await check_extension_support(context, entry)
            require_datacenter_support(context, entry)
            admission.require_listener_support(context, entry)
            admission.check_derived_rows(context.store, entry)
            check_device_names(context, entry)
    await checkpoint()
    return change


def _authorize(context: ServerContext, change: TransactionChange, authorizer: Authorizer) -> None:
    """A change of only the claim needs the permission to write the entry, too."""
    store = context.store
    stored = store.config_entries.find(change.kind, change.name) if change.op == KEEP else None
    entry = change.entry or stored or make(change.kind, change.name).normalize()
    admission.require_write(store, entry, authorizer)
    if change.entry is not None:
        admission.require_spellings(store, entry, authorizer)


def rechecked(
    context: ServerContext, change: TransactionChange, authorizer: Authorizer
) -> TransactionChange:
    """Repeats the checks that read the stored entry, now that no other write to it is in flight.

    Returns the change with the fields that it keeps from that entry.
    """
    with _naming(change):
        _authorize(context, change, authorizer)
        if change.kind == c.SERVICE_INTENTIONS and change.op != KEEP:
            require_replaceable(context, change.name)
    stored = context.store.config_entries.find(change.kind, change.name)
    if change.op == c.DELETE and stored and (remainder := stored.remainder()):
        return replace(change, op=c.UPSERT, entry=remainder)
    return replace(change, entry=change.entry.replacing(stored)) if change.entry else change


async def check_final_state(context: ServerContext, changes: Sequence[TransactionChange]) -> None:
    """Raises `DomainError` unless the entries fit together after all changes."""
    tables = context.store.tables
    changed = {change.key: change.entry for change in changes if change.op != KEEP}
    context.groups.check_entries(changed)
    metadata = dict(METADATA.rows(tables))
    stored = dict(tables.config_entries)
    for key, reason in await compute(try_changes, stored, changed, metadata):
        raise RequestError(f"{' '.join(key)}: {reason}")
    await require_holding(context, changed)


@contextmanager
def _naming(change: TransactionChange) -> Iterator[None]:
    """Adds the entry to the message of a refusal."""
    try:
        yield
    except PermissionDeniedError as error:
        reason = str(error).partition(": ")[2] or "the token may not write it as it is stored"
        raise PermissionDeniedError(f"{change.title}: {reason}") from None
    except (DomainError, ConfigEntryError) as error:
        raise RequestError(f"{change.title}: {error}") from None
