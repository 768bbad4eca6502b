"""Selects the rows about itself that a branch may add to the membership record of another datacenter.

A branch may be stolen, so the rules are an allow-list with quotas. They are the entries "its own" in the
table of docs/design/membership-record.md. `branch_authority` handles the rows that a primary has signed.

A branch chooses the IDs of its machines, and could copy one from another site to revoke that machine. Other
datacenters therefore store its revocations and grants under a *scope*: a prefix with its name and
incarnation. `branch_views` removes the prefix from the rows that go back to the branch. For `shop7`:

    it reports the revocation of                    we store
    its machine `abc`                               a revocation of `shop7@0:abc`
    its machine `abc`, whose ID `shop9` also uses   the same, so the machine of `shop9` stays active
    a machine of `dc1`                              nothing
    a token                                         nothing, since we accept no tokens of a branch
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from copy import replace

from proconsul.domain.enrolment.agent_ca import KnownSigner, Trust
from proconsul.domain.enrolment.declarations import Declarations
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.enrolment.machines import NODE_NAME, ROLES
from proconsul.domain.federation.branch_views import (
    subject_of,
    subjects_of,
    without_reason,
)
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_indexes import (
    by_datacenter,
    by_enrolment,
    by_invitation,
    by_is_permanent,
    by_key,
    changed_enrolment,
)
from proconsul.domain.federation.membership_rows import (
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.row_maps import grouped, lookup
from proconsul.domain.federation.site_devices import SiteDevices
from proconsul.domain.federation.tombstones import TombstoneBatch

# These count the rows of one incarnation of a branch until it prunes them (docs/design/membership-record.md).
MACHINES_MAX = 1000
SERVERS_MAX = 50
ROLE_CHANGES_MAX = 100
"""This limit and that of servers are low, because every other branch receives those rows."""
SCOPED_ROWS_MAX = 6000
"""The limit for revocations and grants together. For a new revocation, the grants do not count."""
SIGNERS_MAX = 16
"""The limit under one root. Each revoked server costs one signer."""
GATEWAYS_BYTES_MAX = 64 << 10
DECLARATIONS_BYTES_MAX = 512 << 10
TOMBSTONE_BYTES_MAX = 1 << 20
PRUNED_SERVERS_MAX = 500
"""These two limits count for the whole incarnation."""
ENDORSED_REVOCATIONS_MAX = 128
ENDORSED_TOMBSTONE_BYTES_MAX = 8 << 10
_ID = re.compile(r"[a-z0-9-]{1,64}")


def endorsed_rows(record: Membership) -> Membership:
    """Returns the rows that the primary signs, so that branches can bring them back after its loss."""
    revocations = [
        without_reason(row)
        for row in record.revocations.values()
        if row.kind is not Revoked.TOKEN and _is_plain_id(row.subject)
    ]
    revocations.sort(key=lambda row: (row.at_s, row.id))
    latest = revocations[-ENDORSED_REVOCATIONS_MAX:]
    batches = [
        row
        for row in record.tombstones.values()
        if not row.is_scoped and record.roles.admits(row.datacenter, row.incarnation)
    ]
    batches.sort(key=lambda row: (-row.at_s, row.id))
    return Membership.of(
        record.roles, record.mesh, *latest, *_fitting(batches, ENDORSED_TOMBSTONE_BYTES_MAX)
    )


def _fitting(batches: Iterable[TombstoneBatch], free_bytes: int) -> Iterator[TombstoneBatch]:
    for batch in batches:
        if batch.size <= free_bytes:
            free_bytes -= batch.size
            yield batch


def reported_by(
    record: Membership, branch: str, updates: Membership, *, is_primary: bool
) -> Iterator[Row]:
    """Yields the new rows about a branch that fit its quotas. A row follows those on which it depends.

    Only the primary accepts signers, since it has to know them all to revoke them at a removal.
    """
    site = updates.datacenters.get(branch)
    if (
        site
        and record.roles.admits(branch, site.incarnation)
        and site.version_ns >= 0
        and len(site.gateways) <= GATEWAYS_BYTES_MAX
        and _is_news(record, site)
    ):
        yield site
    roots = updates.branch_roots.get(branch)
    if roots and record.roles.admits(branch, roots.incarnation) and _is_news(record, roots):
        yield roots
    if is_primary:
        yield from _removed_devices(record, branch, updates)
    trust = record.trust
    offered = {row for row in updates.trust.pruned().signers if row.datacenter == branch}
    for signer in sorted(offered.difference(trust.signers))[:SIGNERS_MAX]:
        if is_primary and accepts_signer(trust, record.roles, signer):
            trust = trust.with_signers(signer)
            yield Trust(signers=(signer,))
    new = list(_new_machines(record, branch, updates))
    yield from new
    machines = lookup(record.machines, by_datacenter, branch) + new
    signers = [signer for signer in trust.signers if signer.datacenter == branch]
    if updates.revocations or updates.grants:
        yield from _scoped_rows(record, branch, updates, subjects_of(machines, signers))
    for machine in machines:
        generation = updates.generations.get(machine.id)
        if generation and machine.is_server and _is_news(record, generation):
            yield generation
    yield from _pruning_rows(record, branch, updates)
    declared = (updates.declarations.get(machine.id) for machine in machines)
    yield from fitting_declarations(record, branch, filter(None, declared))


def _removed_devices(record: Membership, branch: str, updates: Membership) -> Iterator[SiteDevices]:
    """Yields the removals that a new primary has missed. A branch can only take its own devices away."""
    ours = record.site_devices.get(branch)
    theirs = updates.site_devices.get(branch)
    if ours and theirs and theirs.version_ns > ours.version_ns and theirs.is_valid:
        yield replace(ours, version_ns=theirs.version_ns + 1, places=ours.within(theirs.places))


def fitting_declarations(
    record: Membership, branch: str, rows: Iterable[Declarations]
) -> Iterator[Declarations]:
    """Yields those of a branch's rows that are new, and fit its quota together."""
    sizes: dict[str, int] | None = None
    for row in rows:
        known = record.declarations.get(row.id)
        if known and known.merged(row) == known:
            continue
        if sizes is None:
            stored = lookup(record.declarations, by_datacenter, branch)
            sizes = {each.id: each.size for each in stored}
        if sum(sizes.values()) - sizes.get(row.id, 0) + row.size <= DECLARATIONS_BYTES_MAX:
            sizes[row.id] = row.size
            yield row


def _pruning_rows(
    record: Membership, branch: str, updates: Membership
) -> Iterator[Revocation | TombstoneBatch]:
    """Their machines may be unknown here. The scope keeps them from covering the rows of others."""
    scope = record.scope(branch)
    permanent = {row.subject for row in lookup(record.revocations, by_is_permanent, True)}
    free_servers = PRUNED_SERVERS_MAX - sum(subject.startswith(scope) for subject in permanent)
    if free_servers <= 0:  # Tombstones add such rows, too.
        return
    yield from [
        row.scoped(scope)
        for row in lookup(updates.revocations, by_is_permanent, True)
        if _is_plain_id(row.subject) and permanent.isdisjoint((row.subject, scope + row.subject))
    ][:free_servers]

    def own(copy: Membership) -> list[TombstoneBatch]:
        place = branch, record.roles.incarnation(branch)
        return [
            row for row in copy.tombstones.values() if (row.datacenter, row.incarnation) == place
        ]

    used_bytes = sum(row.size for row in own(record) if row.is_scoped)
    offered = (
        row.with_scope(is_scoped=True) for row in own(updates) if row.id not in record.tombstones
    )
    new = (row for row in offered if row.id not in record.tombstones)
    yield from _fitting(new, TOMBSTONE_BYTES_MAX - used_bytes)


def accepts_signer(trust: Trust, roles: Roles, signer: KnownSigner) -> bool:
    """Returns True if a branch's signer has a new key, is under a current root, and fits the quota.

    The keys of other branches are not reserved, or one could claim the next key of another first.
    """
    holders = {row.datacenter for row in trust.signers if row.key_id == signer.key_id}
    place = signer.datacenter, signer.root_id
    held = sum((row.datacenter, row.root_id) == place and not row.revoked for row in trust.signers)
    return (
        held < SIGNERS_MAX
        and not signer.revoked
        and _is_plain_id(signer.key_id)
        and any(root.key_id == signer.root_id for root in trust.roots)
        and all(name != signer.datacenter and roles.is_branch(name) for name in holders)
    )


def superseded_signers(copy: Membership, later: Roles) -> Membership:
    """Returns the signers of the branches in `copy` as revoked, if `later` has admitted their names again.

    A signer names no incarnation, and a branch can replay the proof of the admission without the revocation.
    """
    earlier = copy.roles
    names = {
        name
        for name in earlier.confined or ()
        if earlier.is_branch(name) and earlier.incarnation(name) < later.incarnation(name)
    }
    signers = (replace(row, revoked=True) for row in copy.trust.signers if row.datacenter in names)
    return Membership(trust=Trust(signers=tuple(signers)))


def implied_cutoffs(copy: Membership, later: Roles) -> Membership:
    """Returns a cutoff for each full member in `copy` that is a branch in `later`.

    `federation confine` records one, but an invitation on the other side of a split does not.
    """
    holders = {
        later.holder(name): False
        for name in sorted(later.branches - copy.roles.branches)
        for row in lookup(copy.machines, by_datacenter, name)
        if not row.branch and row.incarnation == later.incarnation(name)
    }
    return Membership(Roles(cutoffs=holders)) if holders else Membership()


def _new_machines(record: Membership, branch: str, updates: Membership) -> Iterator[ListedMachine]:
    roles = record.roles
    place = branch, roles.incarnation(branch)
    listed = lookup(record.machines, by_datacenter, branch)
    counts = Counter(row.is_server for row in listed if row.place[:2] == place)
    for machine in updates.machines.values():
        if (
            machine.place[:2] != place
            or not _is_plain(machine)
            or record.pruned.covers_machine(machine)
        ):
            continue
        known = record.machines.get(machine.id)
        if (known and known.merged(machine) == known) or _has_reserved_id(record, machine):
            continue
        if known and known.place == machine.place and not _may_replace(record, known, machine):
            continue
        if not known or (known.place, known.is_server) != (machine.place, machine.is_server):
            limit = SERVERS_MAX if machine.is_server else MACHINES_MAX - SERVERS_MAX
            if counts[machine.is_server] >= limit:
                continue
            counts[machine.is_server] += 1
        yield machine


def _has_reserved_id(record: Membership, machine: ListedMachine) -> bool:
    """Returns True if a full member's machine has the same enrolment, key or invitation.

    Those of other branches are not reserved, or one branch could keep the machine of another out.
    """
    holders = lookup(record.machines, by_enrolment, machine.enrolment_id)
    holders += lookup(record.machines, by_key, machine.key_id)
    if machine.invitation:
        holders += lookup(record.machines, by_invitation, machine.invitation)
    return not all(record.roles.is_branch(row.datacenter) for row in holders)


def _may_replace(record: Membership, known: ListedMachine, machine: ListedMachine) -> bool:
    """Returns True if a branch may replace the `known` row of a key with `machine`.

    The IDs must stay, since revocations refer to them. A server gives up its role only with a recorded change
    of roles, because other branches would otherwise never get the new row. Without a cutoff, only an
    unmarked row keeps a former full member's intermediate out of the anchors.
    """
    has_cutoff = record.roles.holder(known.datacenter) in (record.roles.cutoffs or ())
    if machine.branch and not (known.branch or has_cutoff):
        return False
    if (known.enrolment_id, known.invitation) != (machine.enrolment_id, machine.invitation):
        return False
    return (
        machine.is_server
        or not known.is_server
        or known.enrolment_id in grouped(record.revocations, changed_enrolment)
    )


def _scoped_rows(
    record: Membership, branch: str, updates: Membership, subjects: set[tuple[Revoked, str]]
) -> Iterator[Revocation | Grant]:
    scope = record.scope(branch)
    stored = [row for row in record.revocations.values() if row.subject.startswith(scope)]
    role_changes = sum(map(bool, map(changed_enrolment, stored)))
    new: list[Revocation | Grant] = []
    for row in map(without_reason, updates.revocations.values()):
        is_own = subject_of(row) in subjects and all(map(_is_plain_id, row.subject.split("/", 1)))
        known = record.revocation(row.kind, row.subject, branch)
        if is_own and not row.is_permanent and (known is None or row < without_reason(known)):
            role_changes += bool(changed_enrolment(row))
            if role_changes <= ROLE_CHANGES_MAX or not changed_enrolment(row):
                new.append(row.scoped(scope))
    new += (
        grant.scoped(scope)
        for grant in updates.grants.values()
        if (Revoked.MACHINE, grant.enrolment_id) in subjects
        and (held := record.grant(grant.enrolment_id, grant.service, branch)).merged(grant) != held
    )
    used = {row.id for row in stored}
    grants = {key for key in record.grants if key.startswith(scope)}
    used |= grants
    for scoped in new:
        limit = SCOPED_ROWS_MAX + (len(grants) if isinstance(scoped, Revocation) else 0)
        if scoped.id in used or len(used) < limit:
            used.add(scoped.id)
            yield scoped


def _is_news(record: Membership, row: Row) -> bool:
    return record.merged(Membership.of(row)) != record


def _is_plain(machine: ListedMachine) -> bool:
    """Returns True for names and IDs that an enrolment could have produced."""
    return (
        NODE_NAME.fullmatch(machine.node) is not None
        and machine.roles == tuple(sorted(set(machine.roles).intersection(ROLES)))
        and _is_plain_id(machine.key_id)
        and _is_plain_id(machine.enrolment_id)
        and (not machine.invitation or _is_plain_id(machine.invitation))
    )


def _is_plain_id(value: str) -> bool:
    return _ID.fullmatch(value) is not None
