"""The rows of the membership record about datacenters, machines, tokens and revocations.

Each `merged` is commutative, associative and idempotent.
"""

from copy import replace
from enum import StrEnum
from typing import Annotated

from msgspec import UNSET, Struct, UnsetType, json

from proconsul.compat.capabilities import Capability
from proconsul.domain.enrolment.agent_ca import Trust
from proconsul.domain.enrolment.machines import SERVER
from proconsul.domain.operator.lineage import Lineage


class Datacenter(Struct, frozen=True, order=True):
    """What a datacenter says about itself."""

    name: str
    incarnation: int = 0
    version_ns: int = 0
    """The time of `gateways`. Their datacenter raises it with each change, even if its clock goes back."""
    gateways: bytes = b""
    """An encoded `FederationState`, or empty."""
    lists_machines: bool = False
    """Nothing reads it. Rows keep it, so that their hashes stay equal."""

    @property
    def id(self) -> str:
        return self.name

    def merged(self, other: Datacenter) -> Datacenter:
        """Returns the later row."""
        older, newer = sorted((self, other))
        inherits = older.lists_machines and older.incarnation == newer.incarnation
        return replace(newer, lists_machines=True) if inherits else newer


class ListedMachine(Struct, frozen=True, order=True):
    """A key that was enrolled under a name. Only a later enrolment of that key changes its roles."""

    datacenter: str
    node: str
    """In lower case."""
    key_id: str
    """The SHA-256 of the public key, in hex."""
    enrolment_id: str
    """Revocations and tokens refer to this. A machine from before 0.2.0 may have several keys."""
    roles: tuple[str, ...]
    incarnation: int = 0
    """The incarnation of its datacenter at the time of the enrolment."""
    invitation: str = ""
    enrolled_s: int = 0
    signer: str = ""
    """The public key that made `signature`. Both are empty for a machine that an older build enrolled."""
    signature: str = ""
    branch: Annotated[bool | UnsetType, Capability.BRANCHES] = UNSET
    """True if its datacenter was a branch then. The signature covers it, so the row proves the mark."""
    retire_after_s: Annotated[int | UnsetType, Capability.PRUNING] = UNSET
    """The absence after which its datacenter retires this client. The signature covers it."""

    @property
    def id(self) -> str:
        return f"{self.datacenter}/{self.node}/{self.key_id}"

    @property
    def is_server(self) -> bool:
        return SERVER in self.roles

    @property
    def place(self) -> tuple[str, int, str]:
        """Equal for the machines that have replaced each other."""
        return self.datacenter, self.incarnation, self.node

    def merged(self, other: ListedMachine) -> ListedMachine:
        """Chooses between two enrolments of the same key."""

        def rank(row: ListedMachine) -> tuple[int, int, ListedMachine, bool, bool]:
            comparable = replace(
                row, branch=bool(row.branch), retire_after_s=row.retire_after_s or 0
            )
            unset = row.branch is UNSET, row.retire_after_s is UNSET
            return row.incarnation, row.enrolled_s, comparable, *unset

        return max(self, other, key=rank)


class ListedToken(Struct, frozen=True, order=True, omit_defaults=True):
    """A token that is revoked with its machine."""

    id: str
    """The hash of the secret."""
    enrolment_id: str
    """Empty if an older build issued it. It then belongs to the machine that such a build enrolled."""
    datacenter: str
    incarnation: int
    node: str
    kind: str
    """Empty for an operator's copy, whose permissions are unknown, so that it is never created again."""
    accessor_id: str
    grant_changes: Annotated[int, Capability.WITHDRAWALS] = 0
    """For a service in a branch: `Grant.changes` when the token was listed. 0 is unknown."""

    @property
    def place(self) -> tuple[str, int, str]:
        return self.datacenter, self.incarnation, self.node

    def is_of(self, machine: ListedMachine) -> bool:
        """Returns True if the token belongs to this machine."""
        if self.enrolment_id:  # A branch may have copied the ID.
            return (
                self.enrolment_id == machine.enrolment_id and self.datacenter == machine.datacenter
            )
        return not (machine.signature or machine.invitation) and self.place == machine.place

    def merged(self, other: ListedToken) -> ListedToken:
        """Prefers the row that names its enrolment."""
        return max(self, other)


class Revoked(StrEnum):
    """The kinds of things that can be revoked."""

    MACHINE = "machine"
    KEY = "key"
    SIGNER = "signer"
    INVITATION = "invitation"
    TOKEN = "token"


class Revocation(Struct, frozen=True, order=True):
    """Permanently invalidates a machine, key, signer, invitation or token."""

    kind: Revoked
    subject: str
    """An enrolment ID, a key ID, or the ID of an invitation or a token, in lower case.

    `INVITATION/ENROLMENT` is one use of an invitation, which a change of roles has spent.
    """
    at_s: int = 0
    reason: str = ""

    @property
    def id(self) -> str:
        return f"{self.kind}/{self.subject}"

    @property
    def is_permanent(self) -> bool:
        """True for the one row that a pruned server keeps. No tombstone covers it."""
        return (self.kind, self.at_s, self.reason) == (Revoked.MACHINE, 0, PRUNED)

    def scoped(self, scope: str) -> Revocation:
        """Returns the row that counts only for the things in a `Membership.scope`."""
        return replace(self, subject=scope + self.subject)

    def merged(self, other: Revocation) -> Revocation:
        """Returns the permanent one, or else the earlier one."""
        return min(self, other, key=lambda row: (not row.is_permanent, row))


SCOPE_END = ":"
REPLACED = "replaced"
"""The reason of a revocation that a successor under the same name has caused."""
RETIRED = "retired"
"""The reason of a revocation that the machine's absence has caused."""
PRUNED = "pruned"
"""The reason of a revocation whose time and cause are forgotten."""
SPARED = "spared"
"""The subject `spared/ENROLMENT` keeps the revocation of a machine from ending open connections."""
GATEWAY_LEAF = "gateway-leaf"
"""The subject `gateway-leaf/ENROLMENT` revokes nothing. It notes that a client has had a gateway's leaf."""
NOTES = (SPARED, GATEWAY_LEAF)
ENDORSEMENTS_SHOWN = 6
"""Each rotation, promotion or revoked server of the primary adds one."""
UNLISTED_KEYS = Revocation(Revoked.KEY, "unlisted")
"""Every record has this mark. It tells the record from one whose migration is unfinished."""


class Endorsement(Struct, frozen=True):
    """The last `Trust` that one of the primary's signers has signed, so that anybody can pass it on."""

    trust: Trust
    signer: str = ""
    """The public key that made `signature`."""
    signature: str = ""
    rows: Annotated[dict[str, str] | UnsetType, Capability.BRANCHES] = UNSET
    """Further encoded rows, once there is a branch: nobody accepts those from it without a signature."""
    version: Annotated[int | UnsetType, Capability.BRANCHES] = UNSET
    """Grows with each change of `rows`."""

    @property
    def id(self) -> str:
        return self.signer

    @property
    def rank(self) -> tuple[int, ...]:
        """Grows with each change of the trust."""
        signers = sum(1 + signer.revoked for signer in self.trust.signers)
        return *self.trust.progress, signers + len(self.trust.skipped), self.version or 0

    def merged(self, other: Endorsement) -> Endorsement:
        """Returns the later one."""
        return max(self, other, key=lambda row: (row.rank, json.encode(row)))


class Generation(Struct, frozen=True):
    """The lineage in which a server has led its datacenter. It signs the row with its own key."""

    datacenter: str
    node: str
    key_id: str
    lineage: Lineage
    at_ns: int = 0
    signer: str = ""
    """The public key that made `signature`. Its hash is `key_id`."""
    signature: str = ""

    @property
    def id(self) -> str:
        """The same as that of the server's `ListedMachine`."""
        return f"{self.datacenter}/{self.node}/{self.key_id}"

    @property
    def rank(self) -> tuple[int, str, bool, int]:
        """Grows with each recovery, and when the cluster gets its ID."""
        lineage = self.lineage
        return lineage.generation, lineage.history, bool(lineage.cluster), self.at_ns

    def merged(self, other: Generation) -> Generation:
        """Returns the later one."""
        return max(self, other, key=lambda row: (row.rank, json.encode(row)))
