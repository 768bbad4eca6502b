"""What a request for a leaf certificate contains, and who has signed a chain.

The functions load the X.509 library, which only agents with leaves need. After that, each takes less time
than handing it to a thread would.
"""

from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple

from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.ca.spiffe import (
    DEFAULT_NAMESPACE,
    AgentId,
    GatewayId,
    LeafId,
    ServerId,
    SpiffeServiceId,
)
from proconsul.domain.mesh.ca.stream_names import server_name
lazy from proconsul.pki.anchors import markers_in
lazy from proconsul.pki.ca import LeafSubject, leaf_request
lazy from proconsul.pki.certificates import authorities_in, facts_of, key_pem_of, load_chain
lazy from proconsul.pki.mesh_keys import generate

LOCAL_NAMES = ("localhost",)
LOCAL_ADDRESSES = (IPv4Address("127.0.0.1"), IPv6Address("::1"))


@dataclass(frozen=True, slots=True)
class LeafRequest:
    """`service`, `agent` or one of the flags is set. Requests with different tokens are different."""

    datacenter: str
    service: str = ""
    agent: str = ""
    dns_names: tuple[str, ...] = ()
    addresses: tuple[IPv4Address | IPv6Address, ...] = ()
    token: str = field(default="", repr=False)
    is_server: bool = False
    is_gateway: bool = False
    is_for_dataplane: bool = False
    """True if the proxy runs elsewhere. Its leaf then survives the revocation of this server."""
    person: str = ""
    """For whom an SSH entrance calls as `service`."""

    def identity(self, trust_domain: str) -> LeafId:
        """The name in the certificate. Raises `DomainError` if neither a service nor an agent is set."""
        if self.is_server:
            return ServerId(trust_domain, self.datacenter)
        if self.is_gateway:
            return GatewayId(trust_domain, self.datacenter)
        if self.service:
            return SpiffeServiceId(trust_domain, DEFAULT_NAMESPACE, self.datacenter, self.service)
        if self.agent:
            return AgentId(trust_domain, self.datacenter, self.agent)
        raise DomainError("URI must be either service or agent")


def key_ids(pems: tuple[str, ...]) -> frozenset[str]:
    """The key IDs of certificates."""
    return frozenset(facts_of(pem).subject_key_id for pem in pems)


class ChainFacts(NamedTuple):
    authorities: list[str]
    """The key IDs of all CAs in the chain. The first one has signed the leaf."""
    markers: frozenset[str]
    """The names by which anchors can exclude the leaf."""


def read_chain(chain_pem: str) -> ChainFacts:
    """Parses the chain of a new leaf. Raises `CertificateError`."""
    chain = load_chain(chain_pem)
    return ChainFacts(authorities_in(chain), markers_in(chain[0]))


def signing_request(request: LeafRequest, trust_domain: str) -> tuple[str, str]:
    """A new private key and the signing request for it, in PEM."""
    identity = request.identity(trust_domain)
    names = request.dns_names
    addresses = request.addresses
    if isinstance(identity, AgentId):
        names = (*LOCAL_NAMES, *names)
        addresses = (*LOCAL_ADDRESSES, *addresses)
    elif request.is_server:
        names = (server_name(request.datacenter, trust_domain),)
    key = generate()
    subject = LeafSubject(identity.common_name, identity.uri, names, addresses)
    return key_pem_of(key), leaf_request(subject, key)
