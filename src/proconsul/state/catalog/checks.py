"""Writes and deletes health checks. A check that fails or is deleted destroys its sessions.

A check of the type `session` also depends on sessions: those of its node that have a certain name.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from proconsul.domain.catalog.compact import compact_check
from proconsul.domain.catalog.types import (
    CRITICAL,
    PASSING,
    HealthCheck,
    NodeService,
)
from proconsul.domain.kv.session import Session
from proconsul.state import sessions
from proconsul.state.catalog.indexes import (
    kind_index,
    raise_service,
    raise_services_of_node,
)
from proconsul.state.errors import MISSING_NODE, MISSING_SERVICE, StateError
from proconsul.state.keys import require_key, same_node_name
from proconsul.state.tables import (
    CHECKS,
    NO_SERVICE,
    SERVICES,
    InstanceKey,
    Tables,
)
from proconsul.state.transaction import Transaction
from proconsul.util.gocase import go_lower


def ensure_check(tx: Transaction, check: HealthCheck) -> None:
    """Insert or update. A critical one invalidates the sessions that depend on it.

    Raises `StateError` if its node or service is missing.
    """
    if _write_check(tx, check) and tx.t.check_sessions and (check.status or CRITICAL) == CRITICAL:
        fail_session_checks(tx, sessions.delete_of_check(tx, go_lower(check.node), check.check_id))


def session_checks(t: Tables, session: Session) -> list[HealthCheck]:
    """Returns the checks whose status a session sets, ordered by ID."""
    node = go_lower(session.node)
    return [t.checks[node][key] for key in sorted(t.session_checks.get((node, session.name), ()))]


def pass_session_checks(tx: Transaction, session: Session) -> None:
    """Makes the checks of a new session pass. The output lacks its ID, since more tokens can read checks."""
    for check in session_checks(tx.t, session):
        _write_check(tx, replace(check, status=PASSING, output="The session is in force"))


def fail_session_checks(tx: Transaction, ended: Iterable[Session]) -> None:
    """Makes the checks of ended sessions critical, which may end further sessions.

    It does not recurse, because callers decide how long such a chain is.
    """
    pending = list(ended) if tx.t.session_checks else []
    seen = set()
    while pending:
        session = pending.pop()
        node = go_lower(session.node)
        if (node, session.name) in seen:
            continue
        seen.add((node, session.name))
        for check in session_checks(tx.t, session):
            _write_check(tx, replace(check, status=CRITICAL, output="The session has ended"))
            pending += sessions.delete_of_check(tx, node, check.check_id)


def _write_check(tx: Transaction, check: HealthCheck) -> bool:
    """Returns False if the row stays as it is. Raises `StateError`."""
    t = tx.t
    node = go_lower(check.node)
    existing = t.check(check.node, check.check_id)
    if existing is not None:
        check = replace(
            check, create_index=existing.create_index, modify_index=existing.modify_index
        )
    elif not tx.preserve:
        check = replace(check, create_index=tx.index)
    if not check.status:
        check = replace(check, status=CRITICAL)
    if node not in t.nodes:
        raise StateError(MISSING_NODE)
    service = None
    if check.service_id:
        service = t.service(check.node, check.service_id)
        if service is None:
            raise StateError(MISSING_SERVICE)
        check = replace(check, service_name=service.service, service_tags=service.tags)
    if existing is not None and t.rules.skips_unchanged_rows and _is_unchanged(t, existing, check):
        return False  # Consul 1.8 writes the row anyway
    modified = existing is None or not existing.is_same(check)
    if modified:
        if service is not None:
            raise_service(tx, service.service, service.kind, tx.index)
        else:
            raise_services_of_node(tx, node)
        if not tx.preserve:
            check = replace(check, modify_index=tx.index)
    if (
        existing is not None
        and existing != check
        and (not modified or existing.service_id != check.service_id)
    ):
        _raise_former_services(tx, existing)
    if not tx.preserve:  # a backup of an earlier version may have such a check
        require_key(check.check_id, "check")
    if existing is not None:
        _unlink_check(tx, existing)
    key = (node, go_lower(check.check_id))
    t.node_changes(node)
    if (found := tx.checks_by_service.get(node)) is not None:
        found.setdefault(go_lower(check.service_id), []).append(check.check_id)
    tx.put(tx.group(t.checks, node), key[1], compact_check(check, service))
    _link_check(tx, key, check)
    if check.service_name and (existing is None or existing.service_name != check.service_name):
        tx.touch(("check-service", NO_SERVICE))
    tx.bump(CHECKS)
    if existing != check:
        tx.touch(CHECKS, ("node-checks", node), ("check-service", go_lower(check.service_name)))
    return True


def restore_check(tx: Transaction, existing: HealthCheck, row: HealthCheck) -> None:
    """Replaces a check during a restore, without taking the name and the tags from its instance."""
    key = (go_lower(row.node), go_lower(row.check_id))
    _unlink_check(tx, existing)
    tx.put(tx.t.checks[key[0]], key[1], row)
    _link_check(tx, key, row)


def _is_unchanged(t: Tables, old: HealthCheck, new: HealthCheck) -> bool:
    return same_node_name(t, old.node, new.node) and old.is_same(replace(new, node=old.node))


def _raise_former_services(tx: Transaction, check: HealthCheck) -> None:
    """Raises the local indexes of the services that showed this version of a check.

    Consul raises none if the check moves to another service, or if only its type changes.
    """
    own = tx.t.service(check.node, check.service_id)
    raised = ("raised-former-services", go_lower(check.node), own and own.id)
    if raised in tx.touched:  # a command may write thousands of checks of a large node
        return
    tx.touch(raised)
    for row in [own] if own else tx.t.services.get(go_lower(check.node), {}).values():
        tx.raise_local(("service", go_lower(row.service)), ("kind", row.kind))


def _link_check(tx: Transaction, key: InstanceKey, check: HealthCheck) -> None:
    if name := check.session_name:
        tx.put(tx.group(tx.t.session_checks, (key[0], name)), key[1], None)
    if check.status != PASSING:
        tx.put(tx.group(tx.t.check_states, check.status), key, None)
    if check.service_name:
        tx.put(tx.group(tx.t.check_services, go_lower(check.service_name)), key, None)


def _unlink_check(tx: Transaction, check: HealthCheck) -> None:
    key = (go_lower(check.node), go_lower(check.check_id))
    if name := check.session_name:
        tx.ungroup(tx.t.session_checks, (key[0], name), key[1])
    tx.ungroup(tx.t.check_states, check.status, key)
    if check.service_name:
        tx.ungroup(tx.t.check_services, go_lower(check.service_name), key)
        tx.touch(("check-service", go_lower(check.service_name)))


def delete_check(tx: Transaction, node: str, check_id: str) -> None:
    """Remove a check and the sessions that depend on it."""
    key = go_lower(node)
    existing = tx.t.check(node, check_id)
    if existing is None:
        return
    if existing.service_id:
        service = tx.t.service(node, existing.service_id)
        if service is not None:
            _raise_service_of_check(tx, existing, service)
    else:
        raise_services_of_node(tx, key)
        tx.bump(SERVICES)
    _unlink_check(tx, existing)
    tx.t.node_changes(key)
    tx.ungroup(tx.t.checks, key, go_lower(existing.check_id))
    tx.bump(CHECKS)
    tx.touch(CHECKS, ("node-checks", key))
    fail_session_checks(tx, sessions.delete_of_check(tx, key, check_id))


def delete_checks_of_instance(tx: Transaction, node: str, service_id: str) -> None:
    """Removes the checks of an instance. Both names are in lower case.

    A node may have thousands of checks, so they are scanned once per command.
    """
    if (found := tx.checks_by_service.get(node)) is None:
        found = tx.checks_by_service[node] = {}
        for row in tx.t.checks.get(node, {}).values():
            found.setdefault(go_lower(row.service_id), []).append(row.check_id)
    for check_id in found.pop(service_id, ()):
        check = tx.t.check(node, check_id)  # this command may have deleted or moved it
        if check is not None and go_lower(check.service_id) == service_id:
            if check.service_id != tx.t.services[node][service_id].id:
                tx.misspelled.append(check)
            delete_check(tx, node, check_id)


class MisspelledCheckError(StateError):
    """An instance was not deleted, because these checks spell its ID in another case of letters."""

    checks: tuple[HealthCheck, ...] = ()


def refuse_misspelled(tx: Transaction) -> None:
    """Raises `MisspelledCheckError` at the end of a command that Consul 1.16 fails to commit.

    It looks up the deleted instance for an event, unless the whole node has changed (`catalog_events.go`).
    """
    for check in tx.misspelled if tx.t.rules.refuses_misspelled_checks else ():
        node = go_lower(check.node)
        has_changed = node not in tx.t.nodes or ("raised-services", node) in tx.touched
        if not has_changed and tx.t.service(node, check.service_id) is None:
            error = MisspelledCheckError(
                f'the check "{check.check_id}" spells the ID of its service differently: delete it first'
            )
            error.checks = tuple(tx.misspelled)
            raise error


def _raise_service_of_check(tx: Transaction, check: HealthCheck, service: NodeService) -> None:
    """Consul raises the index of the name in the check, even if the instance has been renamed since."""
    if check.service_name != service.service:
        tx.raise_to(kind_index(service.kind), tx.index)
        tx.raise_local(("service", go_lower(service.service)), ("kind", service.kind))
    if go_lower(check.service_name) in tx.t.service_names:
        raise_service(tx, check.service_name, service.kind, tx.index)
