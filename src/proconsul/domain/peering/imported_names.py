"""Decides by which names proxies call a peer (docs/design/peering.md).

The importer refuses malformed names too, but a leader of Consul stores anything. All accepted server names
end with `.external.<label>.consul` or `.peering.<label>.consul`. So none can be a name of our own mesh or
federation, unless that trust domain is ours.
"""

import re

from msgspec import Struct

from proconsul.domain.catalog.types import CheckServiceNode, PeerMeta, connect_target
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.peering.service_names import claimed_domain

_LABEL = r"[a-z0-9_-]{1,63}"
_DOMAIN = re.compile(rf"{_LABEL}\.consul")
_SERVER_NAME = re.compile(rf"server\.{_LABEL}\.peering\.({_DOMAIN.pattern})")


class ImportedNames(Struct, frozen=True):
    """How a service of a peer is called. All names lie in `trust_domain`, which the peer must own."""

    trust_domain: str
    sni: str
    identities: tuple[str, ...]
    """The SPIFFE IDs that may respond. There is at least one."""
    protocol: str


def names_of(row: CheckServiceNode) -> ImportedNames | None:
    """Returns the names by which proxies call an imported instance. None if it is no valid mesh endpoint."""
    target = connect_target(row.service)
    meta = row.service.connect.peer_meta
    return imported_names(target, meta) if target and meta else None


def imported_names(service: str, meta: PeerMeta) -> ImportedNames | None:
    """Returns the usable names of an imported service, or None if it cannot be called safely.

    The server name must begin with the service's own, so that calls cannot be diverted to another service.
    """
    domain = claimed_domain(meta)
    sni = meta.sni[0].lower() if meta.sni else ""
    if not (is_mesh_domain(domain) and sni.startswith(f"{service.lower()}.")):
        return None
    protocol = meta.protocol if meta.protocol in HTTP_PROTOCOLS else "tcp"
    return ImportedNames(domain, sni, tuple(sorted(set(meta.spiffe_id or ()))), protocol)


def is_mesh_domain(trust_domain: str) -> bool:
    """Returns True if a trust domain has the form that Consul gives it, which is `<cluster id>.consul`."""
    return _DOMAIN.fullmatch(trust_domain) is not None


def domain_of_servers(server_name: str) -> str:
    """Returns the trust domain in the name of a peer's servers, or "" if the name has another form."""
    match = _SERVER_NAME.fullmatch(server_name)
    return match[1] if match else ""
