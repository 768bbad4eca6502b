"""Decides which machines a datacenter prunes from the membership record, and how.

The rows of revoked, replaced and retired machines would otherwise stay on every server for ever. *Pruning*
replaces them with *tombstones*, which are short hashes that count as revocations. It must not change any
decision. The machine's key and tokens stay invalid, its invitation stays used, and no connection is closed.

Each datacenter prunes its own machines, so that nobody waits for another site. `prunable` has the rules. They
take values and change nothing. `federation.membership.pruning` applies them, after it has waited for the
machines' mesh certificates to expire.

A revoked server stays for at least a week, and until its signers are replaced. It then keeps one permanent
revocation of about 170 bytes, for clients and other branches. A batch of tombstones notes the invitations
that its machines used, and the connections that their revocations closed.

Endorsements, signers and their revocations are never pruned, because a site that has missed rotations returns
through them. Nor are the roles and last gateways of a removed datacenter, or the revoked tokens of a living
machine.

A pruned machine that returns is refused, but fences itself only if a successor has its name. A pruned server
that has also missed a rotation gets no notice from other datacenters.

A full member's server can prune any machine. If that was active, servers log `revoke-and-prune`, and the
leader of such a server replaces the signers. But a stolen server can vanish and keep the signers, if it leads
or first reports its own replacement. No row is then left to revoke, and its mesh certificates get no marker
in any case. The remedy is `tls ca rotate`, and replacing the other secrets that it knew.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from copy import replace

from proconsul.domain.enrolment.machines import REPLICATION
from proconsul.domain.federation import ended_grants, exclusions
from proconsul.domain.federation.generations import attested, latest_lineage
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import (
    PRUNED,
    ListedMachine,
    ListedToken,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.token_ledger import TokenLedger
from proconsul.domain.federation.tombstones import (
    NAME,
    TombstoneBatch,
    TombstoneGroup,
    fingerprint,
    name_subject,
)
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.util.steps import batched

BATCH_FINGERPRINTS_MAX = 256
BATCH_BYTES_MAX = 128 << 10

type _Entry = tuple[bytes, TombstoneGroup]
"""A fingerprint, and the empty group to which it belongs."""
_PLAIN = TombstoneGroup()


def prunable(record: Membership, policy: TrustPolicy) -> list[ListedMachine]:
    """Returns the machines that can never be active again, and that this datacenter has to prune.

    A removed datacenter prunes nothing. For any other, the first matching row decides:

        the machine                                                        it is pruned here
        is active, or shares its key or enrolment with an active one       no
        is of another datacenter, and we are a branch                      if it has a permanent revocation
        is of an incarnation of a datacenter that was removed              if we are the primary
        is of another datacenter                                           no
        is the last server whose row proves our latest generation          no
        is a server with a revoked key, whose signers are not replaced     no
        is any other                                                       yes

    The active machines of other branches do not count in the first row, because a branch can copy any key or
    ID. A *generation* numbers the recoveries of a datacenter, and the next recovery has to exceed it. A
    *signer* is a key of the agents' CA, which the thief of a server has, too.
    """
    here = policy.datacenter
    roles = record.roles
    if here in roles.removed:
        return []
    # One key may have two names, and one enrolment several keys. Another branch may have copied either.
    living = {
        subject
        for row in record.members()
        if not roles.is_other_branch(row.datacenter, here=here)
        for subject in (row.key_id, row.enrolment_id)
    }
    return [
        row
        for row in record.machines.values()
        if living.isdisjoint((row.key_id, row.enrolment_id)) and _is_due(record, policy, row)
    ]


def _is_due(record: Membership, policy: TrustPolicy, machine: ListedMachine) -> bool:
    here = policy.datacenter
    if record.roles.is_branch(here) and machine.datacenter != here:
        return record.was_pruned_elsewhere(machine)
    if _was_removed(record, machine):
        return here == policy.primary_datacenter
    if machine.place[:2] != (here, record.roles.incarnation(here)):
        return False
    if machine.id in record.generations:
        latest = latest_lineage(record, here)
        is_attested = any(row.lineage == latest for row in attested(record, here))
        if record.generations[machine.id].lineage == latest and not is_attested:
            return False  # The next recovery has to succeed this generation.
    return not _awaits_new_signers(record, machine)


def _awaits_new_signers(record: Membership, machine: ListedMachine) -> bool:
    """Returns True for a stolen server until its datacenter has replaced the signers that it held."""
    is_stolen = machine.is_server and record.revocation(Revoked.KEY, machine.key_id)
    return bool(is_stolen) and not record.revocation(Revoked.SIGNER, machine.key_id)


def _was_removed(record: Membership, row: ListedMachine | ListedToken) -> bool:
    return record.roles.removals.get(row.datacenter, 0) > 2 * row.incarnation


def tombstones_for(
    record: Membership, policy: TrustPolicy, machines: Sequence[ListedMachine], now_s: int
) -> list[TombstoneBatch]:
    """Returns the batches of tombstones that prune these `prunable` machines.

    They also prune the tokens whose machine has no row any more, if we have pruned that machine, or if we are
    the primary and its datacenter was removed. A batch has at most 256 tombstones, all of one incarnation.
    """
    here = policy.datacenter
    identities = _Identities(record, here, machines)
    entries = defaultdict[tuple[str, int, bool], list[_Entry]](list)
    for machine in machines:
        is_scoped = bool(_scope(record, machine, here))
        entries[machine.datacenter, machine.incarnation, is_scoped] += identities.of(machine)
    for token in identities.ownerless_tokens:
        if (_was_removed(record, token) and here == policy.primary_datacenter) or (
            token.datacenter == here and record.pruned.has_enrolment(token)
        ):
            entry = fingerprint(Revoked.TOKEN, token.id), _PLAIN
            entries[here, record.roles.incarnation(here), False].append(entry)
    return [
        batch
        for (name, incarnation, is_scoped), found in entries.items()
        for chunk in batched(list(dict.fromkeys(found)), BATCH_FINGERPRINTS_MAX)
        for batch in _pack(TombstoneBatch(name, incarnation, (), now_s, is_scoped), chunk)
    ]


def _pack(empty: TombstoneBatch, entries: Sequence[_Entry]) -> list[TombstoneBatch]:
    """Returns one batch, or several if the names of services make it too large."""
    packed = defaultdict[TombstoneGroup, bytes](bytes)
    for value, group in entries:
        packed[group] += value
    groups = (replace(group, fingerprints=values) for group, values in packed.items())
    batch = replace(empty, groups=tuple(groups))
    if batch.size <= BATCH_BYTES_MAX:
        return [batch]
    if len(entries) == 1:  # Only an intruder can have caused that many rows.
        return _pack(empty, [(entries[0][0], _PLAIN)])
    half = len(entries) // 2
    return _pack(empty, entries[:half]) + _pack(empty, entries[half:])


class _Identities:
    """Finds everything that is pruned with a machine. It reads the record once for all `machines`."""

    def __init__(self, record: Membership, here: str, machines: Iterable[ListedMachine]) -> None:
        self._record = record
        self._here = here
        cut = exclusions.cut_machines(record, exclusions.revoked_machines(record))
        self._cut = {(row.datacenter, row.enrolment_id) for row in cut}
        self._services = exclusions.services_by_enrolment(record)
        self._spent = _spent_invitations(record)
        remaining = record.machines.keys() - {row.id for row in machines}
        self._shown_invitations = {record.machines[key].invitation for key in remaining}
        self._tokens = defaultdict[str, list[ListedToken]](list)
        self.ownerless_tokens: list[ListedToken] = []
        ledger = TokenLedger(record, here)
        for token in record.tokens.values():
            if not (owners := ledger.owners_of(token)):
                self.ownerless_tokens.append(token)
            elif remaining.isdisjoint(row.id for row in owners):
                self._tokens[owners[0].id].append(token)

    def of(self, machine: ListedMachine) -> Iterator[_Entry]:
        """Yields the tombstones of a machine, each with the counts that it has to preserve.

        The tombstone of the key comes last, because it removes the machine's row. If the leader fails between
        two batches, the next leader still finds that row, and finishes the work.
        """
        record = self._record
        enrolment_id = machine.enrolment_id
        scope = _scope(record, machine, self._here)
        used = {machine.invitation, *self._spent.get(enrolment_id, ())} - {""}
        closed = {key for key in used if record.revocation(Revoked.INVITATION, key)}
        is_cut = (machine.datacenter, enrolment_id) in self._cut
        group = TombstoneGroup(
            invitations=() if _was_removed(record, machine) else tuple(sorted(used - closed)),
            is_cut=is_cut,
            services=tuple(sorted(self._services.get(enrolment_id, ()))) if is_cut else (),
            ends_tunnels=is_cut and exclusions.may_have_tunnel(record, machine),
        )
        for grant in () if scope else ended_grants.grants_of(record, machine):
            cut = TombstoneGroup(is_cut=True, services=(grant.service,))
            for number in ended_grants.cutoffs_of(record, grant, machine.datacenter):
                yield fingerprint(ended_grants.CUTOFF, f"{grant.id}/{number}"), cut
        yield fingerprint(Revoked.MACHINE, enrolment_id), group
        for token in () if scope else self._tokens[machine.id]:
            yield fingerprint(Revoked.TOKEN, token.id), _PLAIN
        for invitation in sorted(closed - self._shown_invitations):
            yield fingerprint(Revoked.INVITATION, invitation), _PLAIN
        if not record.pruned.has_name(machine.place):
            yield fingerprint(NAME, name_subject(machine.place)), _PLAIN
        yield fingerprint(Revoked.KEY, machine.key_id), _PLAIN


def server_revocations(before: Membership, after: Membership, here: str) -> Membership:
    """Returns a permanent revocation for each server in `before` that `after` has pruned.

    Clients and other branches get no tombstones, but have to refuse such a server, so they get this row. Each
    server derives it itself, so that the sender of a tombstone cannot leave it out. A machine that has
    changed its roles or has had a replication token counts as a server, since some copy may still list it as
    one.
    """
    with_new_roles = _spent_invitations(before)
    served = {row.enrolment_id for row in before.tokens.values() if row.kind == REPLICATION}
    return Membership.of(
        *(
            Revocation(Revoked.MACHINE, row.enrolment_id, 0, PRUNED).scoped(
                _scope(after, row, here)
            )
            for row in before.machines.values()
            if (row.is_server or row.enrolment_id in with_new_roles or row.enrolment_id in served)
            and (row.id not in after.machines or after.pruned.has_enrolment(row))
        )
    )


def exposed_signers(before: Membership, after: Membership, here: str, now_s: int) -> Membership:
    """Returns the revocations of all our valid signers if `after` has pruned one of our servers too early.

    That is the case if the server was still active in `before`, or if its key was revoked and its signers
    were not replaced yet. A thief could otherwise prune the stolen server, leave no row to revoke, and keep
    the signers. The result is empty if our whole datacenter was removed. Only a leader may call this, since a
    follower may apply a regular revocation and its tombstone together.
    """
    is_early = any(
        before.is_active(row) or _awaits_new_signers(before, row)
        for row in before.servers()
        if row.datacenter == here and row.id not in after.machines and not _was_removed(after, row)
    )
    if not is_early:
        return Membership()
    held = (signer for signer in before.valid_signers() if signer.datacenter == here)
    return Membership.of(*(Revocation(Revoked.SIGNER, row.key_id, now_s, PRUNED) for row in held))


def _scope(record: Membership, machine: ListedMachine, here: str) -> str:
    """Returns the prefix under which `here` stores a machine's rows. It is empty except for a branch's."""
    is_own = machine.place[:2] == (here, record.roles.incarnation(here))
    return "" if is_own else record.scope_of(machine)


def _spent_invitations(record: Membership) -> dict[str, list[str]]:
    """Returns the invitations with which each enrolment has changed its roles, including their scopes."""
    spent: dict[str, list[str]] = {}
    for row in record.revocations.values():
        invitation, _, enrolment_id = row.subject.partition("/")
        if row.kind is Revoked.INVITATION and enrolment_id:
            spent.setdefault(enrolment_id, []).append(invitation)
    return spent
