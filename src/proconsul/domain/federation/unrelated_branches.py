"""Removes the branches with which a branch has no calls from its view of the membership record.

This saves work in a large fleet, and keeps no secret. `federation.membership.interests` decides which
branches are unrelated. A branch refuses the servers and the calls of an omitted one, because it has no key or
root of it.

A branch's *mark* is its entry in `Roles.confined`, which says that it is not trusted. Its servers and signers
would pass for those of a full member without the mark. So a view has those rows only together with the mark.

Endorsements are copies of the roles and the signers that the primary has signed. They name all branches, and
cannot be shortened without breaking the signature. So servers compare unsigned *excerpts* that lack the
unknown branches, and send the whole endorsement only if the excerpts differ. For example, when `shop9` joins,
the excerpt for `shop1` stays the same, and nothing is sent to `shop1`. If a later change does send the
endorsement, `shop1` verifies it, and drops what it says about `shop9`.

An excerpt keeps all revocations and withdrawn names, which honest branches must bring back after the loss of
the primary. Every branch learns of one that was removed or confined. Commands at a branch, such as `catalog
datacenters`, know only the related ones. If the only full member returns from a snapshot, a later branch
proves itself when it calls, but the other branches may not know it.

See docs/design/tunnels.md.
"""

from collections.abc import Mapping, Set
from copy import replace
from functools import lru_cache

from msgspec import UNSET

from proconsul.domain.enrolment.agent_ca import Trust
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import ENDORSEMENTS, Membership
from proconsul.domain.federation.membership_rows import Endorsement
from proconsul.domain.federation.roles import ROLES, Roles, holder_name


def omissible(roles: Roles) -> frozenset[str]:
    """Returns the branches that may be left out of other branches' views.

    Everybody has to know a branch that was ever removed, even if it was invited again, and one that was a
    primary or another full member before it was confined. Others may still trust its earlier keys.
    """
    names = roles.branches.difference(roles.removals, roles.primaries)
    if not roles.cutoffs:
        return names
    return frozenset(name for name in names if holder_name(name, 0) not in roles.cutoffs)


def known_datacenters(record: Membership) -> frozenset[str]:
    """Returns the datacenters of which a copy has a mark, gateways, a server or a signer."""
    owners = (row.datacenter for rows in (record.servers(), record.trust.signers) for row in rows)
    return frozenset((*(record.roles.confined or ()), *record.datacenters, *owners))


def without_branches(record: Membership, names: Set[str]) -> Membership:
    """Returns the record without the marks, signers, gateways and machines of these branches."""
    if not names:
        return record
    return replace(
        record,
        roles=roles_without(record.roles, names),
        trust=trust_without(record.trust, names),
        datacenters={key: row for key, row in record.datacenters.items() if key not in names},
        machines={key: row for key, row in record.machines.items() if row.datacenter not in names},
    )


def without_unknown_branches(record: Membership, updates: Membership, here: str) -> Membership:
    """Returns the `updates` from verified endorsements, without the branches that `here` need not know.

    An `omissible` branch stays if it is `here` itself, if `record` knows it already, or if the updates also
    bring its gateways or one of its machines.
    """
    needed = {here, *updates.datacenters, *(row.datacenter for row in updates.machines.values())}
    return without_branches(updates, omissible(updates.roles) - known_datacenters(record) - needed)


def roles_without(roles: Roles, names: Set[str]) -> Roles:
    """Returns the roles without the marks, service names and reachability of these branches."""
    confined = (roles.confined or {}).items()
    declared = (roles.reachabilities or {}).items()
    services = roles.branch_names or ()
    return replace(
        roles,
        confined={name: row for name, row in confined if name not in names} or UNSET,
        reachabilities={name: row for name, row in declared if name not in names} or UNSET,
        branch_names=tuple(row for row in services if row.datacenter not in names) or UNSET,
    )


def with_excerpts(view: Membership) -> Membership:
    """Returns a view in which unsigned excerpts replace the endorsements that name unknown branches."""
    excerpts = {key: _excerpt(row, view.roles) for key, row in view.endorsements.items()}
    return view if excerpts == view.endorsements else replace(view, endorsements=excerpts)


def with_signatures(rows: Mapping[str, str], record: Membership) -> dict[str, str]:
    """Returns encoded rows for sending, with the endorsements of `record` in place of their excerpts."""
    wanted = (row for key, row in record.endorsements.items() if ENDORSEMENTS.key(key) in rows)
    return {**rows, **Membership.of(*wanted).encode()}


def _excerpt(row: Endorsement, known: Roles) -> Endorsement:
    """Returns an endorsement without its signature and without the omissible branches that `known` lacks.

    It returns the endorsement itself if there is no such branch. A service name that was ever withdrawn from
    a branch stays in the excerpt, so that honest branches can report the withdrawal if the primary is lost.
    """
    rows = row.rows or {}
    roles = _decode_roles(rows.get(ROLES.key(), "{}"))
    if not (unknown := omissible(roles).difference(known.confined or ())):
        return row
    # After the loss of the primary, a hostile branch would not report that it has lost a name.
    withdrawn = tuple(name for name in roles.branch_names or () if name.changes > 1)
    kept = roles_without(roles, unknown)
    if withdrawn:
        kept = kept.merged(Roles(branch_names=withdrawn))
    trust = trust_without(row.trust, unknown)
    return Endorsement(trust, row.signer, rows={**rows, ROLES.key(): ROLES.encode(kept)})


@lru_cache(maxsize=32)  # Each branch's view needs those of each endorsement.
def _decode_roles(encoded: str) -> Roles:
    try:
        return ROLES.decode(encoded)
    except DomainError:
        return Roles()


def trust_without(trust: Trust, names: Set[str]) -> Trust:
    """Returns the trust without the signers of these datacenters."""
    kept = (signer for signer in trust.signers if signer.datacenter not in names)
    return replace(trust, signers=tuple(kept))
