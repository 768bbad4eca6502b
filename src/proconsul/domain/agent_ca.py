"""The types of the managed CA, which signs the certificates of agents (ADR 21).

The mesh has a CA of its own. Neither trusts the other. Certificates and keys are PEM text.
"""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct
from typing_extensions import override

from proconsul.domain.base import GoStruct
from proconsul.domain.system_metadata import Record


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
        return self.roots[0 if self.phase is Phase.TRUST else -1]

    @property
    def step(self) -> str:
        """Identifies what an agent has to confirm: the signing root and the trusted roots."""
        return " ".join(root.key_id for root in (self.signing_root, *self.roots))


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


AGENT_CA = Record("agent-ca", AgentCaState)
