"""Selects the rows of the membership record that a branch receives, which are its *view*.

A branch may be stolen, so it should learn little about other sites. It still has to verify their servers,
reach their gateways, and refuse whatever was revoked. A view is an allow-list, so a new kind of row reaches
no branch until it is added here:

    rows                                        of the branch itself    of other datacenters
    servers and their generations               yes                     yes
    other machines                              yes                     only after a change of their roles
    revocations of machines, keys and signers   yes                     only for the rows that it gets
    gateways                                    as it has sent them     without private addresses
    grants, declarations and tombstones         yes                     no
    declared devices, and who serves them       yes                     no
    a branch's own roots for the mesh           yes                     no
    hashes of tokens                            no                      no

Every branch also gets the roles, the roots and signers of the agents' CA, the mesh's roots, the endorsements,
and the permanent revocations that take the place of pruned servers. The reason that an operator gave for a
revocation is replaced by "revoked". `unrelated_branches` may later remove other branches from a view.

Full members store a branch's revocations and grants under a *scope*, a prefix such as `shop7@0:`, so that
they cannot affect another site. The branch stores them without it, so its view has the revocation of
`shop7@0:abc` as one of `abc`. The view of the branch's own copy then equals the view of a full copy, and the
two sides can compare digests.

All rows are found by indexes, so the clients of other sites cost nothing (docs/design/membership-record.md).

Checking the owner of each revocation would not replace the scope, because that check would fail wherever a
copy lacks the victim's row.

See docs/design/branches.md.
"""

from collections.abc import Iterable
from copy import replace

from proconsul.domain.enrolment.agent_ca import KnownSigner
from proconsul.domain.federation.branch_gateways import row_for_branch
from proconsul.domain.federation.exclusions import gateway_leaf_note, sparing
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_indexes import (
    by_datacenter,
    by_enrolment,
    by_is_permanent,
    changed_enrolment,
)
from proconsul.domain.federation.membership_rows import (
    REPLACED,
    RETIRED,
    SCOPE_END,
    UNLISTED_KEYS,
    Generation,
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.row_maps import grouped, lookup, updated


def view_for(record: Membership, branch: str) -> Membership:
    """Returns the part of the record that a branch exchanges with full members."""
    return with_own_rows(common_view(record), record, branch)


def common_view(record: Membership) -> Membership:
    """Returns the rows that every branch gets."""
    # The row of a former server has to replace the one that the branch has.
    with_new_roles = filter(None, grouped(record.revocations, changed_enrolment))
    machines = record.servers() + lookup(record.machines, by_enrolment, *with_new_roles)
    machines = [row for row in machines if not record.was_pruned_elsewhere(row)]
    subjects = subjects_of(machines, record.trust.signers) | {subject_of(UNLISTED_KEYS)}
    # Both ends of an exchange compute this view, so changing its rows would change the protocol.
    subjects -= {subject_of(gateway_leaf_note(row)) for row in machines}
    return Membership.of(
        record.roles,
        record.trust,
        record.mesh,
        *record.endorsements.values(),
        *(row_for_branch(row, "", record.roles) for row in record.datacenters.values()),
        *machines,
        *_generations(record, machines),
        *map(without_reason, lookup(record.revocations, subject_of, *sorted(subjects))),
        *lookup(record.revocations, by_is_permanent, True),
    )


def with_own_rows(common: Membership, record: Membership, branch: str) -> Membership:
    """Returns a branch's whole view, given the `common_view`. Its revocations and grants lose their scope."""
    scope = record.scope(branch)
    machines = lookup(record.machines, by_datacenter, branch)
    scoped = lookup(common.revocations, _by_scope, scope) if scope else []
    revocations = lookup(record.revocations, subject_of, *sorted(subjects_of(machines, ())))
    enrolments = (prefix + row.enrolment_id for row in machines for prefix in ("", scope))
    own = Membership.of(
        *([record.datacenters[branch]] if branch in record.datacenters else []),
        *([record.branch_roots[branch]] if branch in record.branch_roots else []),
        *([record.site_devices[branch]] if branch in record.site_devices else []),
        *machines,
        *_generations(record, machines),
        *lookup(record.declarations, by_datacenter, branch),
        *lookup(record.device_grants, by_datacenter, branch),
        *(
            replace(without_reason(row), subject=row.subject.removeprefix(scope))
            for row in (*scoped, *revocations)
        ),
        *(
            replace(row, enrolment_id=row.enrolment_id.removeprefix(scope))
            for row in lookup(record.grants, by_enrolment, *enrolments)
        ),
        *(
            row.with_scope(is_scoped=False)
            for row in record.pruned.of_datacenter(branch)
            if record.roles.admits(branch, row.incarnation)
        ),
    )
    others = replace(
        common,
        datacenters=updated(common.datacenters, {}, [branch]),
        revocations=updated(common.revocations, {}, (row.id for row in scoped)),
    )
    return others.merged(own)


def sources_of_own_rows(record: Membership, branch: str) -> tuple[object, ...]:
    """Returns the parts of the record that `with_own_rows` reads, as the key for a cache of its result.

    Comparing two keys is cheap, because a part that has not changed is the same object.
    """
    return (
        record.scope(branch),
        grouped(record.machines, by_datacenter).get(branch),
        grouped(record.declarations, by_datacenter).get(branch),
        grouped(record.device_grants, by_datacenter).get(branch),
        record.site_devices.get(branch),
        record.datacenters.get(branch),
        record.branch_roots.get(branch),
        record.generations,
        record.revocations,
        record.grants,
        record.tombstones,
    )


def _generations(record: Membership, machines: Iterable[ListedMachine]) -> list[Generation]:
    return [record.generations[row.id] for row in machines if row.id in record.generations]


def _by_scope(row: Revocation) -> str:
    return row.subject[: row.subject.find(SCOPE_END) + 1]


def subjects_of(
    machines: Iterable[ListedMachine], signers: Iterable[KnownSigner]
) -> set[tuple[Revoked, str]]:
    """Returns the `subject_of` each revocation that can concern these machines and signers."""
    found = {(Revoked.SIGNER, signer.key_id) for signer in signers}
    for machine in machines:
        found.add((Revoked.MACHINE, machine.enrolment_id))
        found.add((Revoked.MACHINE, sparing(machine).subject))
        found.add(subject_of(gateway_leaf_note(machine)))
        found.add((Revoked.KEY, machine.key_id))
        found.add((Revoked.SIGNER, machine.key_id))
        if machine.invitation:
            found.add((Revoked.INVITATION, machine.invitation))
    return found


def subject_of(row: Revocation) -> tuple[Revoked, str]:
    """Returns the kind and the ID of what a revocation concerns, without any scope.

    A row `INVITATION/ENROLMENT` notes that a machine has changed its roles, so it concerns that machine.
    """
    if enrolment_id := changed_enrolment(row):
        return Revoked.MACHINE, enrolment_id
    return row.kind, row.subject.rpartition(SCOPE_END)[2]


def without_reason(row: Revocation) -> Revocation:
    """Returns a revocation with "revoked" in place of its reason, which may be an operator's private text.

    The reasons "replaced" and "retired" stay, and so does the permanent revocation of a pruned server.
    """
    is_public = row.reason in (REPLACED, RETIRED) or row.is_permanent
    return row if is_public else replace(row, reason="revoked")
