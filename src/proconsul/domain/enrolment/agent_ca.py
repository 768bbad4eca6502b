"""The types of the managed CA, which signs the certificates of agents (docs/design/certificates.md).

The mesh has a CA of its own. Neither trusts the other. Certificates and keys are PEM text.
"""

from copy import replace
from enum import StrEnum
from typing import override

from msgspec import Struct, json

from proconsul.domain.base import GoStruct
from proconsul.domain.errors import DomainError
from proconsul.domain.options import WriteRequest
from proconsul.domain.system_metadata import Record


class UnmanagedError(DomainError):
    """The agents of a datacenter have certificates from files, or none."""

    def __init__(self, datacenter: str) -> None:
        super().__init__(
            f"the servers of {datacenter} do not manage the agents' certificates: this needs"
            " agent_ca.enabled, which `proconsul setup` writes for a new federation"
        )


class AgentName(GoStruct, frozen=True):
    """The identity in an agent's certificate. A renewal never changes it."""

    datacenter: str = ""
    node: str = ""
    is_server: bool = False
    addresses: tuple[str, ...] = ()
    """IP addresses for clients of HTTPS. Loopback and `localhost` are always included."""


class Issued(GoStruct, frozen=True):
    """An agent's certificate chain, and the roots that it has to trust. Neither is secret."""

    certificate: str = ""
    bundle: str = ""


class Phase(StrEnum):
    """The phases of a rotation, in order. Each one ends when all agents have confirmed it."""

    TRUST = "trust"
    """Agents trust both roots, and every datacenter gets a signer under the new one."""
    REISSUE = "reissue"
    """Agents get certificates under the new root."""
    RETIRE = "retire"
    """Agents stop trusting the old root."""
    STABLE = "stable"


class Root(GoStruct, frozen=True):
    """A self-signed certificate. Each rotation creates one with a higher `generation`."""

    key_id: str = ""
    generation: int = 0
    certificate: str = ""


class KnownSigner(GoStruct, frozen=True, order=True):
    """The public facts about a datacenter's signer."""

    datacenter: str = ""
    key_id: str = ""
    root_id: str = ""
    revoked: bool = False
    """True once its datacenter was removed, even if another one with that name joins later."""


class Trust(GoStruct, frozen=True):
    """The public state of the CA. It is a row of the membership record (docs/design/membership-record.md)."""

    roots: tuple[Root, ...] = ()
    """The oldest comes first. There are several only in the phases TRUST and REISSUE."""
    signers: tuple[KnownSigner, ...] = ()
    """In the record, they include those of retired roots."""
    phase: Phase = Phase.STABLE
    skipped: tuple[str, ...] = ()
    """The datacenters (`dc2`) and agents (`dc2/web1`) for which this rotation does not wait."""

    @property
    def bundle(self) -> str:
        """All trusted roots, as in a `ca_file`."""
        return "".join(root.certificate for root in self.roots)

    @property
    def signing_root(self) -> Root:
        """The root under which certificates are issued now."""
        return self.roots[-2 if self.phase is Phase.TRUST else -1]

    @property
    def step(self) -> str:
        """Identifies what an agent has to confirm: the signing root and the trusted roots."""
        return " ".join(root.key_id for root in (self.signing_root, *self.roots))

    @property
    def progress(self) -> tuple[int, ...]:
        """Grows with each phase. Of two concurrent rotations, the one that has retired more is ahead."""
        if not self.roots:
            return ()
        roots = self.roots[0], self.signing_root, self.roots[-1]
        return *(root.generation for root in roots), list(Phase).index(self.phase), -len(self.roots)

    def __post_init__(self) -> None:
        if self.phase is Phase.TRUST and len(self.roots) < 2:
            raise ValueError("a rotation needs two roots")

    def merged(self, other: Trust) -> Trust:
        """Returns the later step of rotation, with the signers of both."""
        later = max(self, other, key=lambda trust: (trust.progress, json.encode(trust.roots)))
        same = (
            row for row in (self, other) if (row.roots, row.phase) == (later.roots, later.phase)
        )
        skipped = tuple(sorted({name for row in same for name in row.skipped}))
        return replace(later, skipped=skipped).with_signers(*self.signers, *other.signers)

    def with_signers(self, *added: KnownSigner) -> Trust:
        """Returns the state with further signers. A revoked one stays revoked."""
        latest = {replace(row, revoked=False): row for row in sorted((*self.signers, *added))}
        return replace(self, signers=tuple(latest.values()))

    def pruned(self) -> Trust:
        """Returns the state without the signers of retired roots."""
        ids = {root.key_id for root in self.roots}
        return replace(
            self, signers=tuple(signer for signer in self.signers if signer.root_id in ids)
        )

    def with_root(self, datacenter: str, root: Signer) -> Trust:
        """Returns the beginning of a rotation, or of the CA. A root that is not in use yet is dropped."""
        kept = self.roots[:-1] if self.phase is Phase.TRUST else self.roots
        return Trust(
            (*kept, root.root),
            self.signers,
            Phase.TRUST if kept else Phase.STABLE,
            () if self.phase is Phase.STABLE else self.skipped,
        ).with_signers(root.public(datacenter))

    def advanced(self) -> Trust:
        """Returns the next phase of the rotation."""
        if self.phase is Phase.TRUST:
            return replace(self, phase=Phase.REISSUE)
        phase = Phase.RETIRE if self.phase is Phase.REISSUE else Phase.STABLE
        return replace(self, roots=self.roots[-1:], phase=phase)

    def revoking(self, removed: frozenset[str]) -> Trust:
        """Returns the state in which the signers of these datacenters are revoked."""
        signers = (
            replace(signer, revoked=signer.revoked or signer.datacenter in removed)
            for signer in self.signers
        )
        return replace(self, signers=tuple(signers))


class Signer(Struct, frozen=True):
    """A datacenter's root or intermediate, with its key. It never leaves that datacenter's servers."""

    root: Root
    key_id: str
    certificate: str
    chain: str
    """What follows a certificate that it has signed: intermediates and cross-signed roots."""
    key: str

    def public(self, datacenter: str) -> KnownSigner:
        """Returns its entry in `Trust`."""
        return KnownSigner(datacenter, self.key_id, self.root.key_id)

    @override
    def __repr__(self) -> str:
        return f"Signer({self.key_id})"


class AgentCaState(Struct, frozen=True):
    """The CA in one datacenter."""

    trust: Trust
    """The step that its agents carry out. It follows the membership record."""
    signers: tuple[Signer, ...] = ()
    """The first one for each root is in use."""

    def signer(self, root: Root) -> Signer | None:
        """Returns this datacenter's signer under `root`, if it has one."""
        return next((signer for signer in self.signers if signer.root == root), None)

    def merged(self, other: AgentCaState) -> AgentCaState:
        """Adds the keys of a snapshot. They come first, since that snapshot can verify what they sign."""
        return replace(self, signers=tuple(dict.fromkeys((*other.signers, *self.signers))))

    def next_step(self, target: Trust) -> Trust:
        """Returns the step towards `target` that agents can take one by one without losing each other.

        That is `target` itself, unless the datacenter has missed a phase or lacks a signer.
        """
        present = self.trust.signing_root
        goal = target.signing_root
        if goal == present:
            return target.pruned()
        in_use = self.trust.roots[: self.trust.roots.index(present) + 1]
        if self.signer(goal) is None:
            newest = target.roots[-1]
            can_prepare = self.signer(newest) and newest not in in_use
            step = Trust((*in_use, newest), phase=Phase.TRUST) if can_prepare else self.trust
        elif goal not in self.trust.roots:
            step = Trust((*in_use, goal), phase=Phase.TRUST)
        elif present not in target.roots:
            step = Trust((*(root for root in in_use if root != goal), goal), phase=Phase.REISSUE)
        else:
            step = target
        return step.with_signers(*target.signers).pruned()


AGENT_CA = Record("agent-ca", AgentCaState)


class AgentRecord(Struct, frozen=True):
    """How far an agent has followed a rotation."""

    name: AgentName
    key_ids: tuple[str, ...]
    """The key that it last used, and those that were signed since. Empty if it is revoked."""
    since_s: int
    """A certificate for any other key counts only if it was issued after this Unix time."""
    step: str = ""
    """The `Trust.step` that it has confirmed."""


AGENTS = Record("agent-ca-agent", AgentRecord)
"""The ID is the node's name in lower case."""


class SignedRequest(WriteRequest, frozen=True):
    """Asks for a certificate. It is authenticated by the key of the present one, never by a token."""

    datacenter: str = ""
    certificate: str = ""
    csr: str = ""
    step: str = ""
    """For a renewal: the step that the agent has carried out."""
    is_due: bool = False
    """For a renewal: True asks for a certificate even if no rotation requires one."""
    root_id: str = ""
    """For an intermediate: the root under which it is wanted."""
    signature: str = ""
    listing: str = ""
    """The sender's encoded row of the membership record, which has a signature of its own."""


class TrustResponse(GoStruct, frozen=True):
    """The CA's public state, and the certificate chain if one was signed."""

    index: int = 0
    """The last change of the state. `AgentCA.Trust` waits for another one."""
    trust: Trust = Trust()
    certificate: str = ""


class Readmission(GoStruct, frozen=True):
    """The response to a server under a retired root."""

    rows: dict[str, str] | None = None
    """Encoded rows of the membership record: its own revocation, or else endorsements and generations."""
    certificate: str = ""
    """Empty if it is revoked, or if the responding server has no signer under a current root."""
    enrolled_s: dict[str, int] | None = None
    """With a certificate: the time of each enrolment that the responding server knows, by the row's ID."""


class RotateRequest(WriteRequest, frozen=True):
    """Starts a rotation if `replaces` is the only root, so that repeating the request starts no other."""

    datacenter: str = ""
    replaces: str = ""
    skip: tuple[str, ...] = ()


class Progress(GoStruct, frozen=True):
    """How far the agents of one datacenter have followed its `trust`."""

    trust: Trust = Trust()
    has_signer: bool = False
    done: tuple[str, ...] = ()
    waiting: tuple[tuple[str, str], ...] = ()
    """Nodes with their status in gossip."""
    gone: tuple[str, ...] = ()
    """Nodes that have left or are revoked. Nobody waits for them."""


NO_SIGNER = "has no signer; restore a snapshot that has one, or run `proconsul tls ca rotate`"
"""The reason of `Awaited` if no datacenter has a key under the newest root."""


class Awaited(GoStruct, frozen=True):
    """A datacenter (`dc2`) or an agent (`dc2/web1`) that has not confirmed the phase."""

    name: str = ""
    reason: str = ""


class RotationStatus(GoStruct, frozen=True):
    """The CA in the whole federation. `roots` are key IDs, the newest last."""

    phase: Phase = Phase.STABLE
    roots: tuple[str, ...] = ()
    confirmed: int = 0
    waiting: tuple[Awaited, ...] = ()
    skipped: tuple[Awaited, ...] = ()
    offline: tuple[str, ...] = ()
    """The often offline datacenters that do not answer. They are in neither list."""
    is_renewal: bool = False
    """True if the servers have made the newest root by themselves, because its predecessor was due."""
