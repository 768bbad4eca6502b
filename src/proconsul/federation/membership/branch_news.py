"""Recognises the changes of the membership record that only introduce branches (docs/design/tunnels.md).

A joining branch changes the record about nine times. Sending each change to every other branch is expensive
in a large fleet, so such changes wait, and travel to the other branches in one batch. A change that could end
a permission or a route must never wait. The rules are therefore an allow-list:

    the change                                                        it may wait
    adds a branch under a name that was never used                    yes
    adds a machine under a new name, a grant or a signer to a branch  yes
    publishes the gateways of a branch that had no working one        yes
    changes the gateways of a branch that had a working one           no
    revokes, replaces or withdraws anything                           no
    turns a full member into a branch                                 no
    adds a machine, a signer or gateways to a full member             no
    changes the primary, the relays or the roots of the agents' CA    no

A change with several parts may wait only if each part may.

A join still costs more in a larger fleet, since the roles, the signers and the relay's listeners are each
written whole.
"""

from copy import replace

from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_changes import may_revoke
from proconsul.domain.federation.membership_indexes import by_datacenter, by_enrolment
from proconsul.domain.federation.membership_rows import SCOPE_END, Endorsement
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.row_maps import lookup
from proconsul.federation.states.recorded import recorded_state
from proconsul.util.errors import ProconsulError


def introduced_branches(before: Membership, after: Membership) -> set[str] | None:
    """Returns the branches that a change adds or adds rows to, or None if the change must not wait."""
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
    """Returns the datacenters that are branches after the change, and were none before."""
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
    """Returns the roles without anything about these branches, and without the topology's version."""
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
    """Returns True if an endorsement only adds branches or their signers to the version that we have."""
    if (known := record.endorsements.get(row.id)) is None:
        return False
    try:
        old = replace(Membership.decode(known.rows or {}), trust=known.trust)
        new = replace(Membership.decode(row.rows or {}), trust=row.trust)
    except ProconsulError:
        return False
    return _only_adds_branches(old, new) and replace(new, roles=old.roles, trust=old.trust) == old
