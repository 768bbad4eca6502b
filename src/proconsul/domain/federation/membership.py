"""The membership record: the datacenters, machines and roots that belong to a federation.

Every server has a copy. Each `merged` is commutative, associative and idempotent, so the copies converge in
whatever order they meet (a state-based CRDT; Shapiro et al., 2011). Nothing in it is secret.
"""

from collections.abc import Callable, Iterable, Mapping
from copy import replace
from functools import reduce
from typing import Any, Protocol, Self

from msgspec import Struct, field

from proconsul.domain.enrolment.agent_ca import KnownSigner, Trust
from proconsul.domain.enrolment.declarations import Declarations
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.federation.device_grants import DeviceGrant
from proconsul.domain.federation.membership_indexes import (
    by_datacenter,
    by_is_server,
    by_key,
    by_name,
    changed_enrolment,
)
from proconsul.domain.federation.membership_rows import (
    ENDORSEMENTS_SHOWN,
    PRUNED,
    REPLACED,
    SCOPE_END,
    Datacenter,
    Endorsement,
    Generation,
    ListedMachine,
    ListedToken,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.mesh_trust import BranchRoots, MeshTrust
from proconsul.domain.federation.roles import ROLES, Roles
from proconsul.domain.federation.row_maps import differing_keys, lookup, updated
from proconsul.domain.federation.site_devices import SiteDevices
from proconsul.domain.federation.ssh_grants import SshGrant
from proconsul.domain.federation.tombstones import TOMBSTONES, TombstoneBatch, TombstoneTable
from proconsul.domain.mesh.ca.personal_identities import (
    PERSONAL_IDENTITIES,
    PersonalIdentities,
)
from proconsul.domain.system_metadata import Record

type Row = (
    Roles
    | Trust
    | Endorsement
    | Datacenter
    | ListedMachine
    | ListedToken
    | Grant
    | Revocation
    | MeshTrust
    | Generation
    | BranchRoots
    | TombstoneBatch
    | Declarations
    | PersonalIdentities
    | SshGrant
    | DeviceGrant
    | SiteDevices
)

TRUST = Record("trust", Trust)
ENDORSEMENTS = Record("endorsement", Endorsement)
DATACENTERS = Record("datacenter", Datacenter)
MACHINES = Record("machine", ListedMachine)
TOKENS = Record("machine-token", ListedToken)
GRANTS = Record("grant", Grant)
REVOCATIONS = Record("revocation", Revocation)
MESH_TRUST = Record("mesh-trust", MeshTrust)
GENERATIONS = Record("generation", Generation)
BRANCH_ROOTS = Record("branch-roots", BranchRoots)
DECLARATIONS = Record("declarations", Declarations)
SSH_GRANTS = Record("ssh-grant", SshGrant)
DEVICE_GRANTS = Record("device-grant", DeviceGrant)
SITE_DEVICES = Record("site-devices", SiteDevices)
_RECORDS: tuple[Record[Any], ...] = (
    ROLES,
    TRUST,
    ENDORSEMENTS,
    DATACENTERS,
    MACHINES,
    TOKENS,
    GRANTS,
    REVOCATIONS,
    MESH_TRUST,
    GENERATIONS,
    BRANCH_ROOTS,
    TOMBSTONES,
    DECLARATIONS,
    PERSONAL_IDENTITIES,
    SSH_GRANTS,
    DEVICE_GRANTS,
    SITE_DEVICES,
)
KEY_PREFIXES = tuple(record.key() for record in _RECORDS)
"""Each row of the record is a row of the system metadata, whose key begins with one of these."""


class Membership(Struct, frozen=True):
    """A copy of the record, or a part of one. The keys of the dictionaries are the rows' `id`."""

    roles: Roles = field(default_factory=Roles)
    trust: Trust = field(default_factory=Trust)
    datacenters: Mapping[str, Datacenter] = field(default_factory=dict)
    machines: Mapping[str, ListedMachine] = field(default_factory=dict)
    revocations: Mapping[str, Revocation] = field(default_factory=dict)
    endorsements: Mapping[str, Endorsement] = field(default_factory=dict)
    tokens: Mapping[str, ListedToken] = field(default_factory=dict)
    grants: Mapping[str, Grant] = field(default_factory=dict)
    mesh: MeshTrust = field(default_factory=MeshTrust)
    generations: Mapping[str, Generation] = field(default_factory=dict)
    branch_roots: Mapping[str, BranchRoots] = field(default_factory=dict)
    tombstones: Mapping[str, TombstoneBatch] = field(default_factory=TombstoneTable)
    """No result of `of` or `merged` has a row that these cover."""
    declarations: Mapping[str, Declarations] = field(default_factory=dict)
    personal: PersonalIdentities = field(default_factory=PersonalIdentities)
    ssh_grants: Mapping[str, SshGrant] = field(default_factory=dict)
    device_grants: Mapping[str, DeviceGrant] = field(default_factory=dict)
    site_devices: Mapping[str, SiteDevices] = field(default_factory=dict)

    @classmethod
    def of(cls, *rows: Row) -> Membership:
        """Returns the record that has only these rows."""
        roles = Roles()
        trust = Trust()
        personal = PersonalIdentities()
        for row in rows:
            if isinstance(row, Roles):
                roles = roles.merged(row)
            elif isinstance(row, Trust):
                trust = trust.merged(row)
            elif isinstance(row, PersonalIdentities):
                personal = personal.merged(row)
        record = cls(
            roles=roles,
            trust=trust,
            datacenters=_union({}, (row for row in rows if isinstance(row, Datacenter))),
            machines=_union({}, (row for row in rows if isinstance(row, ListedMachine))),
            revocations=_union({}, (row for row in rows if isinstance(row, Revocation))),
            endorsements=_union({}, (row for row in rows if isinstance(row, Endorsement))),
            tokens=_union({}, (row for row in rows if isinstance(row, ListedToken))),
            grants=_union({}, (row for row in rows if isinstance(row, Grant))),
            mesh=max((row for row in rows if isinstance(row, MeshTrust)), default=MeshTrust()),
            generations=_union({}, (row for row in rows if isinstance(row, Generation))),
            branch_roots=_union({}, (row for row in rows if isinstance(row, BranchRoots))),
            declarations=_union({}, (row for row in rows if isinstance(row, Declarations))),
            personal=personal,
            ssh_grants=_union({}, (row for row in rows if isinstance(row, SshGrant))),
            device_grants=_union({}, (row for row in rows if isinstance(row, DeviceGrant))),
            site_devices=_union({}, (row for row in rows if isinstance(row, SiteDevices))),
        )
        batches = {row.id: row for row in rows if isinstance(row, TombstoneBatch)}
        return record._pruned_by(TombstoneTable.of(batches))

    @classmethod
    def decode(cls, rows: Mapping[str, str]) -> Membership:
        """Reads rows of the system metadata, and skips those of other kinds. Raises `DomainError`."""
        decoded = (
            (key.removeprefix(prefix), record.decode(value))
            for record, prefix in zip(_RECORDS, KEY_PREFIXES, strict=True)
            for key, value in rows.items()
            if key.startswith(prefix)
        )
        # Under other keys, a sender could repeat a row until merging takes minutes.
        return cls.of(*(row for row_id, row in decoded if row_id == getattr(row, "id", "")))

    def encode(self) -> dict[str, str]:
        """Returns the rows of the system metadata. Removals and revocations come first."""
        rows = {ROLES.key(): ROLES.encode(self.roles)} if self.roles != Roles() else {}
        rows |= _encode(REVOCATIONS, self.revocations) | _encode(ENDORSEMENTS, self.endorsements)
        rows |= _encode(TOMBSTONES, self.tombstones)
        if self.personal.changes:
            rows[PERSONAL_IDENTITIES.key()] = PERSONAL_IDENTITIES.encode(self.personal)
        rows |= _encode(SSH_GRANTS, self.ssh_grants) | _encode(DEVICE_GRANTS, self.device_grants)
        rows |= _encode(SITE_DEVICES, self.site_devices)
        if self.trust.roots:
            rows[TRUST.key()] = TRUST.encode(self.trust)
        if self.mesh.roots:
            rows[MESH_TRUST.key()] = MESH_TRUST.encode(self.mesh)
        rows |= _encode(MACHINES, self.machines) | _encode(TOKENS, self.tokens)
        rows |= _encode(GENERATIONS, self.generations) | _encode(BRANCH_ROOTS, self.branch_roots)
        rows |= _encode(GRANTS, self.grants) | _encode(DATACENTERS, self.datacenters)
        return rows | _encode(DECLARATIONS, self.declarations)

    def merged(self, other: Membership) -> Membership:
        """Returns the merge of both copies. It never undoes a removal, a revocation or an epoch."""
        known = self.pruned
        tombstones = known.merged(other.tombstones)
        if tombstones is not known:
            return self._pruned_by(tombstones).merged(other)
        other = other._pruned_by(tombstones)
        return Membership(
            roles=self.roles if other.roles == Roles() else self.roles.merged(other.roles),
            trust=self.trust if other.trust == Trust() else self.trust.merged(other.trust),
            datacenters=_union(self.datacenters, other.datacenters.values()),
            machines=_union(self.machines, other.machines.values()),
            revocations=_union(self.revocations, other.revocations.values()),
            endorsements=_union(self.endorsements, other.endorsements.values()),
            tokens=_union(self.tokens, other.tokens.values()),
            grants=_union(self.grants, other.grants.values()),
            mesh=max(self.mesh, other.mesh),
            generations=_union(self.generations, other.generations.values()),
            branch_roots=_union(self.branch_roots, other.branch_roots.values()),
            declarations=_union(self.declarations, other.declarations.values()),
            personal=self.personal.merged(other.personal),
            ssh_grants=_union(self.ssh_grants, other.ssh_grants.values()),
            device_grants=_union(self.device_grants, other.device_grants.values()),
            site_devices=_union(self.site_devices, other.site_devices.values()),
            tombstones=tombstones,
        )

    def _pruned_by(self, tombstones: TombstoneTable) -> Membership:
        if not tombstones:
            return self
        return replace(
            self,
            machines=_without(self.machines, tombstones.covers_machine),
            revocations=_without(self.revocations, tombstones.covers_revocation),
            tokens=_without(self.tokens, tombstones.covers_token),
            grants=_without(self.grants, tombstones.covers_grant),
            generations=_without(self.generations, tombstones.covers_own_row),
            declarations=_without(self.declarations, tombstones.covers_own_row),
            tombstones=tombstones,
        )

    @property
    def pruned(self) -> TombstoneTable:
        """The tombstones with their index."""
        return TombstoneTable.of(self.tombstones)

    def since(self, other: Membership) -> Membership:
        """Returns the rows that `other` lacks, or has in another version.

        If both copies have a recent common ancestor, this costs only as much as their difference.
        """
        parts: dict[str, Any] = {}
        for name in self.__struct_fields__:
            ours = getattr(self, name)
            theirs = getattr(other, name)
            if isinstance(ours, dict):
                parts[name] = {
                    key: ours[key] for key in differing_keys(theirs, ours) if key in ours
                }
            elif ours != theirs:
                parts[name] = ours
        return Membership(**parts)

    def valid_signers(self) -> list[KnownSigner]:
        """Returns the signers that are neither retired nor revoked, and whose datacenter is a member."""
        signers = self.trust.revoking(self.roles.removed).pruned().signers
        return [
            signer
            for signer in signers
            if not signer.revoked
            and not self.revocation(Revoked.SIGNER, signer.key_id, signer.datacenter)
        ]

    def latest_endorsements(self) -> tuple[Endorsement, ...]:
        """Returns the endorsements that a server shows to a peer that may not know it."""
        rows = sorted(self.endorsements.values(), key=lambda row: (row.rank, row.id))
        return tuple(rows[-ENDORSEMENTS_SHOWN:])

    def known_roots(self) -> tuple[str, ...]:
        """Returns the certificates of the agents' roots, including the retired ones in endorsements."""
        states = self.trust, *(row.trust for row in self.endorsements.values())
        return tuple(sorted({root.certificate for trust in states for root in trust.roots}))

    def machine(self, datacenter: str, node: str, key_id: str) -> ListedMachine | None:
        """Returns the row of a key under a name, whether or not it is still active."""
        return self.machines.get(f"{datacenter}/{node.lower()}/{key_id}")

    def holders_of(self, key_id: str, datacenter: str) -> list[ListedMachine]:
        """Returns the rows of a key that `datacenter` presents. A branch could list anybody's key."""
        return [
            machine
            for machine in lookup(self.machines, by_key, key_id)
            if machine.datacenter == datacenter
            or machine.datacenter not in (self.roles.confined or ())
        ]

    def scope(self, datacenter: str) -> str:
        """Returns the prefix that limits an ID to one branch, such as `shop7@0:`; "" for a full member."""
        if not self.roles.is_branch(datacenter):
            return ""
        return f"{datacenter}@{self.roles.incarnation(datacenter)}{SCOPE_END}"

    def scope_of(self, machine: ListedMachine) -> str:
        """Returns the scope of a machine's own incarnation, which may be an earlier one."""
        if not self.roles.was_branch(machine.datacenter, machine.incarnation):
            return ""
        return f"{machine.datacenter}@{machine.incarnation}{SCOPE_END}"

    def was_pruned_elsewhere(self, machine: ListedMachine) -> bool:
        """Returns True for a server that has a permanent revocation. Branches get no tombstone for it."""
        subjects = (scope + machine.enrolment_id for scope in ("", self.scope_of(machine)))
        rows = (self.revocations.get(f"{Revoked.MACHINE}/{subject}") for subject in subjects)
        return any(row and row.is_permanent for row in rows)

    def is_pruned_name(self, datacenter: str, node: str) -> bool:
        """Returns True if the machines of a name in lower case were pruned, and have no listed successor."""
        is_pruned = self.pruned.has_name((datacenter, self.roles.incarnation(datacenter), node))
        return is_pruned and not lookup(self.machines, by_name, (datacenter, node))

    def shares_machine_with(self, other: Membership) -> bool:
        """Returns True if this copy lists a machine of another one, or has pruned it."""
        pruned = self.pruned
        return any(
            key in self.machines or pruned.has(Revoked.KEY, row.key_id)
            for key, row in other.machines.items()
        )

    def revocation(self, kind: Revoked, subject: str, datacenter: str = "") -> Revocation | None:
        """Returns the revocation of something, if any. Outside a branch, its things need `datacenter`."""
        found = self.revocations.get(f"{kind}/{subject}")
        scope = self.scope(datacenter)
        if scope and (scoped := self.revocations.get(f"{kind}/{scope}{subject}")):
            return min(filter(None, (found, replace(scoped, subject=subject))))
        if found or not self.tombstones or kind is Revoked.SIGNER:
            return found
        is_pruned = self.pruned.has(kind, subject, datacenter, self.roles.incarnation(datacenter))
        return Revocation(kind, subject, 0, PRUNED) if is_pruned else None

    def invitations_of(self, machine: ListedMachine) -> set[str]:
        """Returns the IDs of the invitations with which a machine has joined or changed its roles."""
        return {machine.invitation, *self.role_changes_of(machine)} - {""}

    def role_changes_of(self, machine: ListedMachine) -> set[str]:
        """Returns the IDs of the invitations with which a machine has changed its roles."""
        scope = self.scope(machine.datacenter)
        rows = lookup(self.revocations, changed_enrolment, machine.enrolment_id)
        spent = (row.subject.removeprefix(scope).partition("/")[0] for row in rows)
        return {used for used in spent if SCOPE_END not in used}

    def replacement(self, datacenter: str, node: str, key_id: str) -> Revocation | None:
        """Returns the revocation of a machine if a successor has taken its name."""
        machine = self.machine(datacenter, node, key_id)
        if not (machine or self.pruned.has(Revoked.KEY, key_id, datacenter)):
            return None
        # The notice to a pruned machine names only its key.
        revocation = self.revocation(Revoked.KEY, key_id, datacenter)
        if machine:
            ended = self.revocation(Revoked.MACHINE, machine.enrolment_id, datacenter)
            revocation = ended or revocation
        return (
            revocation
            if revocation
            and (revocation.reason == REPLACED or self.members(datacenter, node.lower()))
            else None
        )

    def notice_for(self, key_id: str, datacenter: str = "", node: str = "") -> Revocation | None:
        """Returns the revocation to show to the holder of a key. It lacks the operator's private text.

        `node` is the name in its certificate, which the record no longer has for a pruned key.
        """
        for machine in self.holders_of(key_id, datacenter):
            if revocation := self.revocation(Revoked.MACHINE, machine.enrolment_id, datacenter):
                is_replaced = self.replacement(machine.datacenter, machine.node, key_id)
                return replace(revocation, reason=REPLACED if is_replaced else "revoked")
        # A removed datacenter may go on by itself, so its servers get no notice.
        batches = self.pruned.containing(Revoked.KEY, key_id, datacenter)
        if any(self.roles.admits(row.datacenter, row.incarnation) for row in batches):
            has_successor = node and self.replacement(datacenter, node, key_id)
            return Revocation(Revoked.KEY, key_id, 0, REPLACED if has_successor else "revoked")
        return None

    def grant(self, enrolment_id: str, service: str, datacenter: str = "") -> Grant:
        """Returns the row of a machine's service name. It has no changes if the name was never granted."""
        blank = Grant(enrolment_id, service)
        rows = (self.grants.get(scope + blank.id, blank) for scope in {"", self.scope(datacenter)})
        return reduce(Grant.merged, rows, blank)

    def granted(self, datacenter: str = "") -> dict[str, list[str]]:
        """Returns the sorted service names by enrolment ID. Outside a branch, its names need `datacenter`."""
        grants = self.grants
        if scope := self.scope(datacenter):
            own = (row for key, row in grants.items() if key.startswith(scope))
            grants = _union(
                grants,
                (replace(row, enrolment_id=row.enrolment_id.removeprefix(scope)) for row in own),
            )
        names: dict[str, list[str]] = {}
        for row in sorted(row for row in grants.values() if row.is_active):
            names.setdefault(row.enrolment_id, []).append(row.service)
        return names

    def datacenter(self, name: str) -> Datacenter | None:
        """Returns the row of a datacenter's present incarnation. A removed datacenter has none."""
        row = self.datacenters.get(name)
        return row if row and self.roles.admits(name, row.incarnation) else None

    def is_active(self, machine: ListedMachine, within: str = "") -> bool:
        """Returns False if the machine or its key is revoked, or if its datacenter was removed since.

        The machines of a removed datacenter still count `within` that datacenter.
        """
        name = machine.datacenter
        roles = self.roles
        return (
            machine.incarnation == roles.incarnation(name)
            and (name == within or roles.admits(name, machine.incarnation))
            and not self.revocation(Revoked.MACHINE, machine.enrolment_id, name)
            and not self.revocation(Revoked.KEY, machine.key_id, name)
        )

    def members(self, datacenter: str = "", node: str = "") -> list[ListedMachine]:
        """Returns the active machines, sorted. Empty arguments match all."""
        rows: Iterable[ListedMachine] = self.machines.values()
        if datacenter and node:
            rows = lookup(self.machines, by_name, (datacenter, node))
        elif datacenter:
            rows = lookup(self.machines, by_datacenter, datacenter)
        return sorted(row for row in rows if node in ("", row.node) and self.is_active(row))

    def servers(self) -> list[ListedMachine]:
        """Returns the rows of all datacenters' servers, whether or not they are still active."""
        return lookup(self.machines, by_is_server, True)


class _Mergeable(Protocol):
    @property
    def id(self) -> str: ...

    def merged(self, other: Self) -> Self: ...


def _union[RowT: _Mergeable](
    ours: Mapping[str, RowT], theirs: Iterable[RowT]
) -> Mapping[str, RowT]:
    """Returns `ours` itself if nothing is new, so that comparing the result costs nothing."""
    changed: dict[str, RowT] = {}
    for row in theirs:
        known = changed.get(row.id) or ours.get(row.id)
        if known != row and (merged := known.merged(row) if known else row) != known:
            changed[row.id] = merged
    return updated(ours, changed)


def _without[RowT: _Mergeable](
    rows: Mapping[str, RowT], is_covered: Callable[[RowT], bool]
) -> Mapping[str, RowT]:
    return updated(rows, {}, (key for key, row in rows.items() if is_covered(row)))


def _encode[RowT: _Mergeable](record: Record[RowT], rows: Mapping[str, RowT]) -> dict[str, str]:
    return {record.key(row_id): record.encode(row) for row_id, row in rows.items()}
