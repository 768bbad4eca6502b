"""Compares the catalog's view of this node with the agent's own, and marks the entries that differ.

Anti-entropy then sends the marked entries. Follows `updateSyncState` of Consul's `agent/local`.
"""

from copy import replace

from proconsul.agent.local_state import LocalState
from proconsul.domain.catalog.types import CONSUL_SERVICE, SERF_CHECK_ID, HealthCheck, NodeService
from proconsul.domain.mesh.virtual_ips import without_virtual_tags
from proconsul.domain.port_forms import is_same_service


def compare_services(state: LocalState, remote: dict[str, NodeService]) -> None:
    """`remote`: the catalog's services of this node, by ID."""
    entries = state.service_entries()
    for service_id, service in remote.items():
        entry = entries.get(service_id)
        if entry is None:
            if service_id != CONSUL_SERVICE:  # the leader registers it
                state.mark_foreign_service(service)
            continue
        if entry.deleted:
            entry.in_sync = False
            continue
        if entry.service.enable_tag_override and entry.service.tags != service.tags:
            state.adopt_tags(service_id, service.tags)
        local = without_virtual_tags(entry.service)
        theirs = _without_defaults(without_virtual_tags(service), local)
        entry.in_sync = is_same_service(local, theirs)
    for service_id, entry in list(entries.items()):
        if service_id not in remote:
            # ACLs may hide the service from the list, so its removal has to be sent at least once.
            if entry.deleted and entry.in_sync:
                state.forget_service(entry)
            else:
                entry.in_sync = False


def compare_checks(state: LocalState, remote: dict[str, HealthCheck]) -> None:
    """`remote`: the catalog's checks of this node, by ID."""
    entries = state.check_entries()
    for check_id, check in remote.items():
        entry = entries.get(check_id)
        if entry is None:
            if check_id != SERF_CHECK_ID:
                state.mark_foreign_check(check)
            continue
        if entry.deleted:
            entry.in_sync = False
            continue
        theirs = check
        if entry.deferred_until is not None:
            theirs = replace(check, output=entry.check.output)
        entry.in_sync = entry.check.is_same(theirs)
        if check.service_id == entry.check.service_id:
            entry.in_catalog = entry.check if entry.in_sync else check  # equal rows share memory
    for check_id, entry in list(entries.items()):
        if check_id not in remote:
            if entry.deleted and entry.in_sync:
                state.forget_check(entry)
            else:
                entry.in_sync = False


def _without_defaults(remote: NodeService, local: NodeService) -> NodeService:
    """Ignores weights that the catalog filled in because the registration had none."""
    if local.weights is None and remote.weights is not None:
        return replace(remote, weights=None)
    return remote
