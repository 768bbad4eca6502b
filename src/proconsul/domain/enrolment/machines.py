"""What a new machine asks for and what it receives, and the permissions of its tokens.

Nothing here depends on how the machine was authorised. `domain.enrolment.invitations` is one way to do that.

See docs/design/certificates.md.
"""

import ipaddress
import re
from collections.abc import Collection
from typing import override

from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.kubernetes import CLUSTER
from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.enrolment.token_claims import HeldToken, TokenClaim
from proconsul.domain.errors import EnrolmentRefusedError
from proconsul.domain.options import QueryOptions
from proconsul.util.address import Address

SERVER, GATEWAY, EDGE, SSH, CLIENT = ROLES = ("server", "gateway", "edge", "ssh", "client")
AGENT = "agent"
DNS = "dns"
REPLICATION = "replication"
MANAGEMENT = "management"
"""The local administrator's token, which only a server of a branch may have (docs/design/branches.md)."""
TOKEN_KINDS = (AGENT, DNS, REPLICATION, GATEWAY, EDGE, SSH, MANAGEMENT)
GATEWAY_SERVICE = "mesh-gateway"
EDGE_SERVICE = "edge"
SERVICE_OF_ROLE = {GATEWAY: GATEWAY_SERVICE, EDGE: EDGE_SERVICE}
"""The roles that run an Envoy, with the service that their token may register."""
PROCESS_ROLES = (GATEWAY, EDGE, SSH)
"""The roles that run a process beside the agent. It has a token of that kind, and gets leaves with it."""

_READ_CATALOG = 'node_prefix "" { policy = "read" }\nservice_prefix "" { policy = "read" }\n'
POLICY_RULES = {
    DNS: _READ_CATALOG + 'query_prefix "" { policy = "read" }\n',
    GATEWAY: _READ_CATALOG + f'service "{GATEWAY_SERVICE}" {{ policy = "write" }}\n',
    EDGE: _READ_CATALOG + f'mesh = "read"\nservice "{EDGE_SERVICE}" {{ policy = "write" }}\n',
    SSH: _READ_CATALOG,
    REPLICATION: (
        'acl = "write"\noperator = "write"\n'
        'service_prefix "" { policy = "read", intentions = "read" }\n'
    ),
    CLUSTER: 'agent_prefix "" { policy = "read" }\n',
}
"""By kind of token. An agent token has a node identity instead of a policy."""

# A server without state either fetches it from a leader, or begins its datacenter anew.
NEEDS_STATE = "needs-state"
STARTS_EMPTY = "empty"

NODE_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


class Applicant(GoStruct, frozen=True, gc=False):
    """A machine that asks to be enrolled."""

    node: str = ""
    roles: tuple[str, ...] = ()
    """Usually one. A server may also be a gateway, an edge and an SSH entrance."""
    address: Address = ("", 0)
    """The IP address and the port of its LAN gossip."""
    csr: str = ""
    """A certificate signing request in PEM. Only its key counts."""
    start: str = ""
    """`NEEDS_STATE` or `STARTS_EMPTY` for a server that brings no state."""
    proof: TokenClaim | None = None
    """From a listed machine that changes its roles: its signature of `role_claim`."""
    cluster_token: str = ""
    """From a server on Kubernetes: the secret with which the chart's installer will create its ACLs."""
    is_read_replica: bool = False

    def role_claim(self, secret: str) -> TokenClaim:
        """Returns a claim that fits only this request and this invitation. A CSR alone could be replayed."""
        return TokenClaim(held=(HeldToken(f"roles {','.join(self.roles)} {self.csr}", secret),))

    def validate(self) -> None:
        """Raises `EnrolmentRefusedError` for an invalid name, role or address."""
        if not NODE_NAME.fullmatch(self.node):
            raise EnrolmentRefusedError(
                f"the node name {self.node[:70]!r} must have 1 to 63 lower-case letters, digits and"
                " inner dashes"
            )
        if not self.roles or len(set(self.roles).intersection(ROLES)) != len(self.roles):
            raise EnrolmentRefusedError(f"the role must be one of {', '.join(ROLES)}")
        if self.cluster_token and not (SERVER in self.roles and is_uuid(self.cluster_token)):
            raise EnrolmentRefusedError(
                "acl.tokens.replication must be a UUID, and is only for servers"
            )
        if not _is_unicast(self.address):
            raise EnrolmentRefusedError(
                "the machine needs an IP address and a port at which other agents can reach it"
            )


def _is_unicast(address: Address) -> bool:
    host, port = address
    try:
        ip = ipaddress.ip_address(host)
    except ValueError:
        return False
    # The zone of an IPv6 address may be any string, and would reach the files of other machines.
    return 0 < port < 1 << 16 and not (ip.is_unspecified or ip.is_multicast or "%" in host)


class Enrolment(GoStruct, frozen=True, gc=False):
    """Everything that a new machine needs to start its agent, except for its own private key."""

    datacenter: str
    domain: str
    primary_datacenter: str
    primary_gateways: tuple[str, ...]
    """As `host:port`."""
    certificate: str
    """The machine's certificate and its intermediates, in PEM."""
    roots: tuple[str, ...]
    """The trust bundle, in PEM."""
    gossip_keys: tuple[str, ...]
    """In base64. The first one encrypts."""
    retry_join: tuple[str, ...]
    """The LAN gossip addresses of the datacenter's other servers, or of its other machines while it has no
    server. Empty for the first machine, which the later ones join."""
    bootstrap_expect: int
    """0 unless the machine is one of the servers that found a new datacenter."""
    tokens: dict[str, str]
    """Secrets by kind."""
    membership: dict[str, str] | None = None
    """Encoded rows of the membership record, among them the machine's own."""
    inherited: str = ""
    """The declarations of the machine that had its name, as a JSON list of `ServiceDeclaration`."""

    @override
    def __repr__(self) -> str:
        return f"Enrolment(datacenter={self.datacenter!r})"


def describe_roles(roles: Collection[str], conjunction: str = "and") -> str:
    """Returns the roles with their article, as in "a server and gateway"."""
    names = f" {conjunction} ".join("SSH entrance" if role == SSH else role for role in roles)
    return f"an {names}" if names.startswith((EDGE, "SSH")) else f"a {names}"


def serves_federation(roles: Collection[str]) -> bool:
    """Returns True for a server or a mesh gateway, without which a datacenter cannot reach the others."""
    return SERVER in roles or GATEWAY in roles


def token_kinds(roles: Collection[str]) -> list[str]:
    """Returns the kinds of tokens that a machine with these roles gets."""
    by_role = {SERVER: REPLICATION, GATEWAY: GATEWAY, EDGE: EDGE, SSH: SSH}
    return [AGENT, DNS, *(kind for role, kind in by_role.items() if role in roles)]


def permitted_kinds(roles: Collection[str], *, is_branch: bool) -> list[str]:
    """Returns the kinds of tokens that a machine with these roles gets or may ask for."""
    kinds = token_kinds(roles)
    if not is_branch:
        return kinds
    kinds = [kind for kind in kinds if kind != SSH]  # It may have been a full member.
    return [*kinds, MANAGEMENT] if SERVER in roles else kinds


def is_replaceable(kind: str) -> bool:
    """Returns True if an agent replaces a deleted token of this kind. The others are in root's files."""
    return kind in (AGENT, DNS, REPLICATION, *PROCESS_ROLES)


class Machine(GoStruct, frozen=True, gc=False):
    """How an admitted machine is to join. The membership record says whether it is still active."""

    node: str
    roles: tuple[str, ...]
    key_hash: str
    address: Address
    accessor_id: str
    """The ID of its enrolment, and of its first agent token."""
    bootstrap_expect: int
    predecessors: tuple[str, ...]
    """The IDs of the dead nodes that had its name."""
    revoked_s: int = 0
    """Only rows that earlier builds stored have it."""


class SiteRequest(QueryOptions, frozen=True, gc=False):
    """Asks a datacenter about its LAN pool, and whether the name `node` is in use."""

    datacenter: str = ""
    node: str = ""


class NameHolder(GoStruct, frozen=True, gc=False):
    """A node that has the requested name, in any letter case."""

    node_id: str
    is_alive: bool
    is_server: bool


class Site(GoStruct, frozen=True, gc=False):
    """The datacenter that a machine joins."""

    datacenter: str
    gossip_keys: tuple[str, ...]
    rpc_addresses: tuple[Address, ...]
    gossip_addresses: tuple[Address, ...]
    """Like `rpc_addresses`, those of its servers."""
    holders: tuple[NameHolder, ...]
    has_started: bool = True
    """False if it has never had a leader."""
    problem: str = ""
    """Why its leader did not answer. The other fields are incomplete then."""
    seen_keys: tuple[str, ...] = ()
    """The keys with which an agent of the requested name has run."""
