"""The names under which a peer calls an exported service (`agent/connect/sni.go`, `uri_mesh_gateway.go`)."""

import re

from proconsul.domain.catalog.types import PeerMeta
from proconsul.domain.mesh.ca.spiffe import DEFAULT_NAMESPACE, GatewayId, SpiffeServiceId

SPIFFE_IDS_MAX = 64

_EXTERNAL = ".external."
_SNI = re.compile(r"(?=.{1,255}\Z)[\w-]+(\.[\w-]+)+", re.ASCII)
_PATH = re.compile(r"(?=.{1,1024}\Z)(/[\w.~%$&+,:;=@-]+)+", re.ASCII)


def exported_sni(service: str, peer: str, trust_domain: str) -> str:
    """Returns the name by which the exporter's gateways route a call. All arguments are the exporter's."""
    return f"{service}.{DEFAULT_NAMESPACE}.default.{peer}{_EXTERNAL}{trust_domain}"


def service_identity(service: str, datacenter: str, trust_domain: str) -> str:
    """Returns the SPIFFE ID of a service."""
    return SpiffeServiceId(trust_domain, DEFAULT_NAMESPACE, datacenter, service).uri


def gateway_identity(datacenter: str, trust_domain: str) -> str:
    """Returns the SPIFFE ID of the mesh gateways, which terminate TLS for exported HTTP services."""
    return GatewayId(trust_domain, datacenter).uri


def claimed_domain(meta: PeerMeta) -> str:
    """Returns the trust domain of an imported sidecar's names; "" if they are malformed or disagree."""
    identities = meta.spiffe_id or []
    if not meta.sni or len(meta.sni) > 1 or not 0 < len(identities) <= SPIFFE_IDS_MAX:
        return ""
    domain = identities[0].removeprefix("spiffe://").partition("/")[0]
    prefix = f"spiffe://{domain}"
    is_valid = (
        _SNI.fullmatch(meta.sni[0])
        and meta.sni[0].endswith(_EXTERNAL + domain)
        and all(
            uri.startswith(prefix) and _PATH.fullmatch(uri[len(prefix) :]) for uri in identities
        )
    )
    return domain if is_valid else ""
