"""The types of the managed CA, which signs the certificates of agents (ADR 21).

The mesh has a CA of its own. Neither trusts the other. Certificates and keys are PEM text.
"""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct, json
from msgspec.structs import replace
from typing_extensions import override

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


class KnownSigner(GoStruct, frozen=True):
    """The public facts about a datacenter's signer."""

    datacenter: str = ""
    key_id: str = ""
    root_id: str = ""
    revoked: bool = False
    """True once its datacenter was removed, even if another one with that name joins later."""


class Trust(GoStruct, frozen=True):
    """The public state of the CA. The primary writes it, and all datacenters and agents copy it."""

    roots: tuple[Root, ...] = ()
    """The oldest comes first. There are several only in the phases TRUST and REISSUE."""
    signers: tuple[KnownSigner, ...] = ()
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

    def is_behind(self, other: Trust) -> bool:
        """Returns True if it signs with a root or trusts a root that `other` has given up."""
        return (
            self.signing_root.generation < other.signing_root.generation
            or self.roots[0].generation < other.roots[0].generation
        )

    def merged(self, other: Trust) -> Trust:
        """Returns the later step of rotation."""
        return max(self, other, key=lambda trust: (trust.progress, json.encode(trust)))

    @property
    def progress(self) -> tuple[int, int]:
        """Grows with each phase of each rotation."""
        return self.roots[-1].generation if self.roots else 0, list(Phase).index(self.phase)

    def advanced(self) -> Trust:
        """Returns the next phase of the rotation."""
        if self.phase is Phase.TRUST:
            return replace(self, phase=Phase.REISSUE)
        phase = Phase.RETIRE if self.phase is Phase.REISSUE else Phase.STABLE
        root = self.roots[-1]
        signers = tuple(signer for signer in self.signers if signer.root_id == root.key_id)
        return Trust((root,), signers, phase, self.skipped)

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

    @override
    def __repr__(self) -> str:
        return f"Signer({self.key_id})"


class AgentCaState(Struct, frozen=True):
    """The CA in one datacenter. It has at most one signer for each root."""

    trust: Trust
    signers: tuple[Signer, ...] = ()

    def signer(self, root: Root) -> Signer | None:
        """Returns this datacenter's signer under `root`, if it has one."""
        return next((signer for signer in self.signers if signer.root == root), None)

    def merged(self, other: AgentCaState) -> AgentCaState:
        """Returns the later trust, with all keys that it accepts. Ours count if both have one for a root."""
        added = (signer for signer in other.signers if self.signer(signer.root) is None)
        trust = other.trust if self.trust.progress < other.trust.progress else self.trust
        return replace(self, signers=(*self.signers, *added)).with_trust(trust)

    def with_trust(self, trust: Trust) -> AgentCaState:
        """Returns the state with `trust`, and without the keys that it has retired or revoked."""
        valid = {signer.key_id for signer in trust.signers if not signer.revoked}
        return AgentCaState(trust, tuple(own for own in self.signers if own.key_id in valid))

    def with_root(self, datacenter: str, root: Signer) -> AgentCaState:
        """Returns the beginning of a rotation, or of the CA. A root that is not in use yet is dropped."""
        trust = self.trust
        kept = trust.roots[:-1] if trust.phase is Phase.TRUST else trust.roots
        kept_ids = {old.key_id for old in kept}
        known = [signer for signer in trust.signers if signer.root_id in kept_ids]
        trust = Trust(
            (*kept, root.root),
            (*known, KnownSigner(datacenter, key_id=root.key_id, root_id=root.root.key_id)),
            Phase.TRUST if kept else Phase.STABLE,
            () if trust.phase is Phase.STABLE else trust.skipped,
        )
        return replace(self, signers=(*self.signers, root)).with_trust(trust)


AGENT_CA = Record("agent-ca", AgentCaState)


class AgentRecord(Struct, frozen=True):
    """What a datacenter knows about one of its agents."""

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


class TrustResponse(GoStruct, frozen=True):
    """The CA's public state, and the certificate chain if one was signed."""

    index: int = 0
    """The last change of the state. `AgentCA.Trust` waits for another one."""
    trust: Trust = Trust()
    certificate: str = ""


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
