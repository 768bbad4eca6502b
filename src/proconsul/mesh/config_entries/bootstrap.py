"""The config entries that a new datacenter begins with (`config_entries.bootstrap`)."""

import logging
from copy import replace

from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.kinds import (
    LATER_KINDS,
    LOCAL_KINDS,
    MESH,
    SERVICE_INTENTIONS,
    UPSERT_CAS,
    ConfigEntry,
    SharedKeysConfigEntry,
)
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.requirements import requirements
from proconsul.mesh.config_entries.admission import check_among_others
from proconsul.mesh.config_entries.destinations import has_rows
from proconsul.mesh.config_entries.devices import check_device_names
from proconsul.mesh.config_entries.intentions import check_fit, commit_entry, require_kind
from proconsul.server.context import ServerContext
from proconsul.server.kv.shares import changing_shares
from proconsul.server.reads import RequestError
from proconsul.state import export_graph
from proconsul.state.errors import StateError

log = logging.getLogger("proconsul.server.central_config")


async def bootstrap_config_entries(context: ServerContext) -> None:
    """Writes the entries that do not exist yet, in a secondary only its own. Raises `ProconsulError`."""
    is_primary = context.config.identity.is_primary
    entries = [e for e in context.config.config_entries if is_primary or e.KIND in LOCAL_KINDS]
    # `mesh` comes first, as it may allow permissive mode. Intentions come last, as they need the protocols.
    for entry in sorted(
        entries, key=lambda entry: (entry.kind != MESH, entry.kind == SERVICE_INTENTIONS)
    ):
        if context.store.config_entries.get(entry.kind, entry.name).value is not None:
            if has_rows(context, entry) and not context.store.intentions.entry(entry.name):
                log.warning(
                    "config_entries.bootstrap: %s/%s is skipped, because the service has intentions: "
                    "replace them with `config write`",
                    entry.kind,
                    entry.name,
                )
            continue
        if entry.KIND in LATER_KINDS and not _can_have(context, entry):
            continue
        try:
            check_among_others(context.store, entry)
            check_device_names(context, entry)
            context.groups.check_entries({entry_key(entry.KIND, entry.name): entry})
            if problem := context.raft_servers().unstorable(requirements(entry)):
                raise RequestError(problem.reason)
            export_graph.check(context.store.tables, entry.KIND, entry.name, entry)
        except (DomainError, StateError) as error:
            log.error("config_entries.bootstrap: %s/%s: %s", entry.kind, entry.name, error)
            continue
        request = ConfigEntryRequest(UPSERT_CAS, context.datacenter, replace(entry, modify_index=0))
        if await _commit(context, request):
            log.info("bootstrapped config entry: kind=%s name=%s", entry.kind, entry.name)


async def _commit(context: ServerContext, request: ConfigEntryRequest) -> bool:
    """Returns True if the entry was written. An overlap or an older secondary only prevents its sharing."""
    entry = request.entry
    if not isinstance(entry, SharedKeysConfigEntry):
        return await commit_entry(context, request) is True
    try:
        async with changing_shares(context, [entry]):
            return await commit_entry(context, request) is True
    except (RequestError, StateError) as error:
        log.error("config_entries.bootstrap: %s/%s: %s", entry.kind, entry.name, error)
        return False


def _can_have(context: ServerContext, entry: ConfigEntry) -> bool:
    """Returns False if a later kind cannot be stored.

    It only logs errors, because raising one would leave the datacenter without a leader.
    Permissions for a service without HTTP are stored nevertheless, since they then deny.
    """
    try:
        require_kind(context, entry.KIND)
        check_fit(context.store, entry)
    except RequestError as error:
        log.error("config_entries.bootstrap: %s/%s: %s", entry.kind, entry.name, error)
    return context.raft_servers().has(entry.NEEDS)
