"""Decodes what a peer sends, and refuses what is malformed or dangerous. Loads protobuf.

All functions raise `DomainError`, whose text goes back to the peer. So it never names anything of ours.

See docs/design/peering.md.
"""

import ipaddress
import re
from collections.abc import Iterator
from copy import replace
from typing import NamedTuple

from cryptography.x509 import Version
from google.protobuf.message import DecodeError, Message
from msgspec.structs import astuple

from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.validate import check_node_meta, check_service_meta, is_uuid
from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.virtual_ips import DEFAULT_NETWORK
from proconsul.domain.peering import resources as r
from proconsul.domain.peering.instances import shared_instance
from proconsul.domain.peering.protobuf import from_message
from proconsul.domain.peering.service_names import claimed_domain
from proconsul.domain.peering.token import ADDRESSES_MAX
from proconsul.domain.peering.types import TrustBundle
from proconsul.net import trust
from proconsul.pki import certificates as pki
from proconsul.proto import peering_pb2
from proconsul.proto.peer_resources_pb2 import Instance, Names
from proconsul.util.address import host_port, is_ip, parse_host_port
from proconsul.util.errors import ConfigError
from proconsul.util.gocase import go_lower

_CHECKS_MAX = 64
_CHAIN_MAX = 8
_PORTS = range(65536)
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")
"""Tags may have tabs and line feeds, because they often hold the rules of a load balancer."""
_MESH_NAME = re.compile(r"[\w-][\w.-]*", re.ASCII)
"""These names appear in those of Envoy's resources."""
_HOST_NAME = re.compile(r"(?=.{1,253}\Z)([\w-]{1,63}\.)*[a-z_][\w-]{0,62}\.?", re.ASCII | re.I)
"""The last label starts with a letter, because resolvers read `127.1` and `0x7f000001` as addresses."""


class Sender(NamedTuple):
    """The facts about a peer and about us on which the checks depend."""

    name: str
    trust_domain: str
    """The domain of the peer's stored bundle; "" until the first one has arrived."""
    own_domain: str
    allows_loopback: bool
    """True if we run on a loopback address ourselves, as in tests."""
    virtual_network: ipaddress.IPv4Network = DEFAULT_NETWORK
    """The range of our virtual IPs."""


def shown(text: str) -> str:
    """Returns a peer's string in a form that is safe in logs and terminals."""
    return ascii(text[:64])


def require(condition: object, problem: str) -> None:
    """Raises `DomainError` with the problem unless the condition is true."""
    if not condition:
        raise DomainError(problem)


def decode[M: Message](type_: type[M], payload: bytes, bytes_max: int) -> M:
    """Returns the message. Fields that our schema lacks are ignored."""
    require(len(payload) <= bytes_max, f"{len(payload)} bytes exceed the limit of {bytes_max}")
    try:
        return type_.FromString(payload)  # `proto.parse` is slow for many unknown fields
    except DecodeError as error:
        raise DomainError(f"malformed protobuf message {type_.__name__}") from error


def mesh_name_of(resource_id: str) -> str:
    """Returns the service whose sidecars a resource has, or "" if it has ordinary instances."""
    is_sidecar = go_lower(resource_id).endswith(c.SIDECAR_SUFFIX)
    service = resource_id[: -len(c.SIDECAR_SUFFIX)] if is_sidecar else resource_id
    key = go_lower(service)
    require(is_plain(service) and key not in {"", "*"}, "its name is not valid")
    require(key != c.CONSUL_SERVICE and not key.endswith(c.SIDECAR_SUFFIX), "its name is reserved")
    return service if is_sidecar else ""


def read_instance(payload: bytes, resource_id: str, sender: Sender) -> c.CheckServiceNode:
    """Returns the rows of an instance. They have the peer's name, and the resource's as the service's."""
    message = decode(Instance, payload, r.INSTANCE_BYTES_MAX)
    require(len(message.checks) <= _CHECKS_MAX, f"an instance has more than {_CHECKS_MAX} checks")
    row = from_message(message, c.CheckServiceNode)
    node = row.node
    service = row.service
    mesh_name = mesh_name_of(resource_id)
    require(node.node and service.id, "an instance lacks its node's name or its ID")
    require(go_lower(service.service) == go_lower(resource_id), "an instance has another name")
    kind = c.CONNECT_PROXY if mesh_name else c.TYPICAL
    require(service.kind == kind, f"an instance has the kind {shown(service.kind)}")
    _check_fields(node, service)
    service = replace(service, service=resource_id, peer_name=sender.name)
    if mesh_name:
        service = _sidecar(replace(row, service=service), mesh_name, sender)
    # With a new ID, the state machine would compare a name that is not ASCII with those of all nodes.
    node_id = node.id.lower() if is_uuid(node.id) and node.node.isascii() else ""
    node = replace(node, id=node_id, peer_name=sender.name)
    return shared_instance(c.CheckServiceNode(node, service, row.checks))


def is_plain(text: str, chars_max: int = r.NAME_CHARS_MAX) -> bool:
    """Returns True for a name of a reasonable length, without control characters."""
    return len(text) <= chars_max and text.isprintable()


def _check_fields(node: c.Node, service: c.NodeService) -> None:
    for text in _names_in(node, service):
        require(is_plain(text), f"{shown(text)} is too long or has control characters")
    for text in (service.id, service.proxy.destination_service_id):
        require(
            is_plain(text, r.ID_CHARS_MAX), f"{shown(text)} is too long or has control characters"
        )
    require(len(service.tags or ()) <= r.TAGS_MAX, f"an instance has more than {r.TAGS_MAX} tags")
    if tag := next(filter(_CONTROL.search, service.tags or ()), ""):
        raise DomainError(f"the tag {shown(tag)} has control characters")
    tagged = (service.tagged_addresses or {}).values()
    named = service.ports or ()
    require(len(named) <= r.TAGS_MAX, f"an instance has more than {r.TAGS_MAX} ports")
    ports = (service.port, *(row.port for row in named), *(address.port for address in tagged))
    require(all(port in _PORTS for port in ports), "a port is out of range")
    values = (*(node.meta or {}).values(), *(service.meta or {}).values())
    is_refused = (
        check_node_meta(node.meta, allow_reserved=True)
        or check_service_meta(service.kind, service.meta)
        or any("\0" in value for value in values)
    )
    require(not is_refused, f"the metadata of the instance {shown(service.id)} is not valid")


def _names_in(node: c.Node, service: c.NodeService) -> Iterator[str]:
    yield from (node.node, node.address, node.datacenter, service.address)
    yield from (*(node.meta or ()), *(service.meta or ()))
    yield from (row.name for row in service.ports or ())
    for locality in (node.locality, service.locality):
        yield from astuple(locality) if locality else ()
    for pair in (node.tagged_addresses or {}).items():
        yield from pair
    for tag, address in (service.tagged_addresses or {}).items():
        yield from (tag, address.address)


def _sidecar(row: c.CheckServiceNode, name: str, sender: Sender) -> c.NodeService:
    """Returns the row of a peer's gateway, whose names and address our proxies will use."""
    service = row.service
    meta = row.service.connect.peer_meta or c.PeerMeta()
    require(_MESH_NAME.fullmatch(name), "its name has characters that the mesh does not allow")
    require(service.proxy.destination_service_name == name, "a sidecar names another service")
    domain = claimed_domain(meta)
    is_own = domain == sender.trust_domain if sender.trust_domain else domain != sender.own_domain
    require(
        domain and is_own and meta.sni and meta.sni[0].startswith(f"{name}."),
        "its SNI and SPIFFE IDs are malformed, or outside the trust domain of the bundle",
    )
    host, port = row.best_address(wan=True)
    _check_address(host, port, sender)
    if not service.best_address(wan=True)[0]:  # another service could replace the node's address
        tagged = (service.tagged_addresses or {}) | {"wan": c.ServiceAddress(host, port)}
        service = replace(service, tagged_addresses=tagged)
    meta = replace(meta, protocol=meta.protocol if meta.protocol in HTTP_PROTOCOLS else "tcp")
    return replace(service, connect=c.ServiceConnect(peer_meta=meta))


def _check_address(host: str, port: int, sender: Sender) -> None:
    """Refuses addresses that mean this machine, its link or our mesh. Private networks are ordinary."""
    if is_ip(host) and "%" not in host:
        address = ipaddress.ip_address(host)
        address = getattr(address, "ipv4_mapped", None) or address
        is_loopback = address.is_loopback
        is_special = address.is_unspecified or address.is_link_local or address.is_multicast
        is_valid = not is_special and address not in sender.virtual_network
    else:
        is_loopback = host.lower().removesuffix(".").rpartition(".")[2] == "localhost"
        is_valid = _HOST_NAME.fullmatch(host) is not None
    require(
        is_valid and port and port in _PORTS and (sender.allows_loopback or not is_loopback),
        f"other clusters cannot connect to {shown(host)}, port {port}: advertise a WAN address",
    )


def read_server_addresses(payload: bytes, sender: Sender) -> list[str]:
    """Returns the addresses that can be dialed, which are at least one."""
    addresses: list[str] = []
    problem = "the list of addresses is empty"
    for text in decode(Names, payload, r.INSTANCE_BYTES_MAX).names:
        try:
            host, port = parse_host_port(text)
            _check_address(host, port, sender)
            addresses.append(host_port((host, port)))
        except ValueError:
            problem = f"{shown(text)} is not a host with a port"
        except DomainError as error:
            problem = str(error)
    require(addresses, problem)
    return list(dict.fromkeys(addresses))[:ADDRESSES_MAX]


def read_bundle(payload: bytes, peer: str) -> TrustBundle:
    """Returns a bundle whose roots are well-formed. `domain.peering.trust` decides about its names."""
    sent = decode(peering_pb2.TrustBundle, payload, r.BUNDLE_BYTES_MAX)
    require(len(sent.root_pems) <= r.ROOTS_MAX, f"it has more than {r.ROOTS_MAX} roots")
    roots = list(dict.fromkeys(map(_canonical_root, sent.root_pems)))
    return TrustBundle(
        trust_domain=sent.trust_domain,
        peer_name=peer,
        partition="",
        root_pems=roots,
        exported_partition=sent.exported_partition,
    )


def _canonical_root(pem: str) -> str:
    """Encodes a root anew. Envoy rejects a whole listener for one bad PEM, so two parsers must accept it."""
    blocks = pem.split("-----BEGIN")[1:]
    require(0 < len(blocks) <= _CHAIN_MAX, f"a root must have 1 to {_CHAIN_MAX} certificates")
    try:
        chain = [pki.load_certificate(f"-----BEGIN{block}") for block in blocks]
        for certificate in chain:
            pki.public_key_of(certificate)  # OpenSSL takes seconds to load some other keys
            is_authority = pki.is_authority(certificate) and certificate.version is Version.v3
            require(is_authority, "a root is not the certificate of a CA")
        encoded = list(map(pki.pem_of, chain))
        trust.client_context(encoded)
    except (pki.CertificateError, ConfigError) as error:
        raise DomainError(
            "a root is not a well-formed certificate with an EC or RSA key"
        ) from error
    return "".join(encoded)
