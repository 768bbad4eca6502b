"""Recognises the changes of the record that only introduce branches, so that others can wait (ADR 80).

The rules are an allow-list. Anything that could end a permission or a route is sent without delay.
"""

from __future__ import annotations

from msgspec.structs import replace

from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_changes import may_revoke
from proconsul.domain.federation.membership_indexes import by_datacenter, by_enrolment
from proconsul.domain.federation.membership_rows import SCOPE_END, Endorsement
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.row_maps import lookup
from proconsul.federation.states.recorded import recorded_state
from proconsul.util.errors import ProconsulError


def introduced_branches(before: Membership, after: Membership) -> set[str] | None:
    """Returns the branches that get rows from a change, or None if the change does anything else."""
    new = after.since(before)
    checked_below = {
        name: getattr(before, name) for name in ("roles", "trust", "endorsements", "branch_roots")
    }
    if (
        may_revoke(before, replace(after, **checked_below), "")
        or any(lookup(before.machines, by_datacenter, name) for name in _founded(before, after))
        or any(_has_working_gateway(before, name) for name in new.datacenters)
        or any(key in before.generations for key in new.generations)
        or not _only_adds_branches(before, after)
        or not all(_only_endorses_branches(before, row) for row in new.endorsements.values())
    ):
        return None
    names = {*_founded(before, after), *new.datacenters, *new.branch_roots}
    names.update(row.datacenter for row in {*new.trust.signers} - {*before.trust.signers})
    names.update(row.datacenter for row in new.machines.values())
    names.update(row.datacenter for row in new.generations.values())
    names.update(row.datacenter for row in new.declarations.values())
    for grant in new.grants.values():
        owners = lookup(after.machines, by_enrolment, grant.enrolment_id.rpartition(SCOPE_END)[2])
        names.update(row.datacenter for row in owners)
    return names if names <= after.roles.branches else None


def _founded(before: Membership, after: Membership) -> frozenset[str]:
    return after.roles.branches - before.roles.branches


def _has_working_gateway(record: Membership, datacenter: str) -> bool:
    state = recorded_state(record, datacenter)
    return state is not None and any(not row.is_critical for row in state.mesh_gateways or ())


def _only_adds_branches(before: Membership, after: Membership) -> bool:
    """Returns True if the roles and the trust differ only by new branches, and by signers of branches."""
    founded = _founded(before, after)
    signers = {*after.trust.signers} - {*before.trust.signers}
    return (
        _without(after.roles, founded) == _without(before.roles, founded)
        and replace(after.trust, signers=()) == replace(before.trust, signers=())
        and all(row.datacenter in after.roles.branches and not row.revoked for row in signers)
    )


def _without(roles: Roles, names: frozenset[str]) -> Roles:
    declared = (roles.reachabilities or {}).items()
    topology = roles.topology
    spokes = tuple(name for name in topology.spokes if name not in names)
    return replace(
        roles,
        relaying=replace(topology, version=0, spokes=spokes),
        confined={name: row for name, row in (roles.confined or {}).items() if name not in names},
        reachabilities={name: row for name, row in declared if name not in names},
    )


def _only_endorses_branches(record: Membership, row: Endorsement) -> bool:
    if (known := record.endorsements.get(row.id)) is None:
        return False
    try:
        old = replace(Membership.decode(known.rows or {}), trust=known.trust)
        new = replace(Membership.decode(row.rows or {}), trust=row.trust)
    except ProconsulError:
        return False
    return _only_adds_branches(old, new) and replace(new, roles=old.roles, trust=old.trust) == old
