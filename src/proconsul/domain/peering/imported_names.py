"""Checks the names under which a peer wants to be called (ADR 46).

The importer refuses bad ones too, but a leader of Consul stores anything. All accepted server names end with
`.external.<label>.consul` or `.peering.<label>.consul`, so none can be a name of our own mesh or federation
unless that trust domain is ours.
"""

from __future__ import annotations

import re

from msgspec import Struct

from proconsul.domain.catalog.types import PeerMeta

IDENTITIES_MAX = 64
"""A service has one for itself, one for the gateways, and one for each target of its resolver."""
_LABEL = r"[a-z0-9_-]{1,63}"
_DOMAIN = rf"{_LABEL}\.consul"
_SERVICE_SNI = re.compile(rf"(?:{_LABEL}\.)+external\.({_DOMAIN})")
_SERVER_SNI = re.compile(rf"server\.{_LABEL}\.peering\.({_DOMAIN})")
_SPIFFE_ID = re.compile(r"spiffe://([^/]+)/[!-~]{1,512}")
_PROTOCOLS = ("http", "http2", "grpc")
_SNI_CHARS_MAX = 253


class ImportedNames(Struct, frozen=True):
    """How a service of a peer is called. All names lie in `trust_domain`, which the peer must own."""

    trust_domain: str
    sni: str
    identities: tuple[str, ...]
    """The SPIFFE IDs that may respond. There is at least one."""
    protocol: str


def imported_names(service: str, meta: PeerMeta) -> ImportedNames | None:
    """Returns the usable names of an imported service, or None if it cannot be called safely.

    The server name must begin with the service's own, so that calls cannot be diverted to another service.
    """
    sni = meta.sni[0].lower() if meta.sni and len(meta.sni[0]) <= _SNI_CHARS_MAX else ""
    match = _SERVICE_SNI.fullmatch(sni)
    if match is None or not sni.startswith(f"{service.lower()}."):
        return None
    uris = filter(None, map(_SPIFFE_ID.fullmatch, (meta.spiffe_id or ())[:IDENTITIES_MAX]))
    identities = tuple(sorted({uri[0] for uri in uris if uri[1] == match[1]}))
    protocol = meta.protocol if meta.protocol in _PROTOCOLS else "tcp"
    return ImportedNames(match[1], sni, identities, protocol) if identities else None


def is_mesh_domain(trust_domain: str) -> bool:
    """Returns True if a trust domain has the form that Consul gives it, which is `<cluster id>.consul`."""
    return re.fullmatch(_DOMAIN, trust_domain) is not None


def domain_of_servers(server_name: str) -> str:
    """Returns the trust domain in the name of a peer's servers, or "" if the name has another form."""
    match = _SERVER_SNI.fullmatch(server_name)
    return match[1] if match else ""
