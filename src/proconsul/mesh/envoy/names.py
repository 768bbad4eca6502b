"""The names of things in Envoy: server names (SNI), clusters and statistics. They are Consul's.

Server names are in lower case, even if the node, service or datacenter is not. TLS ignores case, and Envoy
converts a client's name to lower case before it compares it with the listener's. The clusters of gateways
have the same names.
"""

import hashlib
import re
from collections.abc import Iterable
from itertools import islice

from proconsul.domain.federation.server_names import server_name
lazy from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain

_TRUST_DOMAIN = re.compile(r"\.(?:internal|query)\.([0-9a-f-]{36}\.consul)$")
_LABELS = re.compile(r"(?:[!-)+-\-0-~]{1,63}\.)+")
"""Printable ASCII without space, `*` and `/`."""
UNREACHED_HEADER = "x-proconsul-unreached"
"""A proxy adds it to its own error if it could not connect to the application. The caller then retries."""
NO_HINT = ""
"""Among the ALPN names of a filter chain, it stands for all callers whose hints select no other chain."""
PORT_REQUIRED = "proconsul-port"
"""A caller offers this ALPN name after its `port_hints`. A device that lacks the port then refuses it."""
PORT_OPTIONAL = "proconsul-ports"
"""Like `PORT_REQUIRED`, but an added service with one port accepts it."""
SHADOWED = "a subset of another service has the same server name, so rename one of them"
"""A gateway cannot tell the service `v1.db` from the subset `v1` of `db`. The subset wins, so that a mere
registration cannot take away its calls."""


def server_sni(datacenter: str, domain: str, node: str = "") -> str:
    """Returns the name of one server of a datacenter, or without `node` the name of any of them."""
    return server_name(datacenter, domain, node).lower()


def datacenter_sni(datacenter: str, trust_domain: str) -> str:
    """Returns the suffix of all service names of a datacenter."""
    return f"{datacenter}.internal.{trust_domain}".lower()


def service_sni(
    service: str, datacenter: str, trust_domain: str, namespace: str = "", subset: str = ""
) -> str:
    """Returns the name of a service of a datacenter, or of one subset of it."""
    name = f"{service}.{namespace or 'default'}.{datacenter_sni(datacenter, trust_domain)}"
    return (f"{subset}.{name}" if subset else name).lower()


def peer_cluster(service: str, peer: str, trust_domain: str) -> str:
    """Returns the name of the cluster by which a sidecar calls a service in a peer's trust domain."""
    return f"{service}.default.{peer}.external.{trust_domain}"


def trust_domain_of(clusters: Iterable[str]) -> str:
    """Returns the trust domain in the first names of clusters, or "" unless there is exactly one."""
    matches = (_TRUST_DOMAIN.search(name[-253:]) for name in islice(clusters, 100))
    domains = {match[1] for match in matches if match}
    return domains.pop() if len(domains) == 1 else ""


def is_valid_sni(name: str) -> bool:
    """Returns False for a name that no client can ask for, or for which Envoy would reject a listener."""
    return len(name) <= 253 and _LABELS.fullmatch(f"{name}.") is not None


def target_cluster(chain: CompiledDiscoveryChain, target: str) -> str:
    """Returns the name of the cluster for a target of a chain."""
    name = (chain.targets or {})[target].name
    return f"{chain.customization_hash}~{name}" if chain.customization_hash else name


def entry_cluster(chain: CompiledDiscoveryChain, node: str) -> str:
    """Returns the cluster for a resolver of a chain. Raises ValueError for other nodes."""
    resolver = (chain.nodes or {})[node].resolver
    if resolver is None:
        raise ValueError(f"{chain.service_name} has routes or splits, so set the protocol to http")
    name = target_cluster(chain, resolver.target)
    return f"failover~{name}" if resolver.failover else name


def source_hint(service: str) -> str:
    """Returns the ALPN name by which a caller selects its filter chain."""
    return f"proconsul-{_digest(service)}"


def datacenter_hint(datacenter: str, service: str = "") -> str:
    """Returns the ALPN name that selects the filter chain of a datacenter, or of one of its services."""
    hint = f"proconsul-dc-{_digest(datacenter)}"
    return f"{hint}-{_digest(service)}" if service else hint


def caller_hints(service: str, datacenter: str) -> tuple[str, ...]:
    """Returns the ALPN names that a caller offers. A more specific one comes earlier, and is longer."""
    if not datacenter:
        return (source_hint(service),)
    return datacenter_hint(datacenter, service), datacenter_hint(datacenter), source_hint(service)


def port_hint(port: int, hint: str = "", *, is_udp: bool = False) -> str:
    """Returns the ALPN name that selects a device's port, and there the filter chain of one `hint`."""
    transport = "udp" if is_udp else ""
    return f"{PORT_REQUIRED}-{transport}{port}{hint.removeprefix('proconsul')}"


def port_hints(port: int, hints: Iterable[str], *, is_udp: bool = False) -> tuple[str, ...]:
    """Returns the ALPN names by which a caller with these `caller_hints` asks for a port."""
    return tuple(port_hint(port, hint, is_udp=is_udp) for hint in (*hints, ""))


def hint_precedence(name: str) -> tuple[bool, int]:
    """Returns the sort key of ALPN names. Our callers offer the highest first."""
    return name.startswith(PORT_REQUIRED), len(name)


def _digest(name: str) -> str:
    return hashlib.blake2b(name.encode(errors="replace"), digest_size=8).hexdigest()


def service_statistics(service: str, datacenter: str) -> str:
    """Returns the prefix of the statistics from which Envoy takes the tags `consul.upstream.*`."""
    return f"upstream.{re.sub('[.:]', '_', service)}.default.default.{datacenter}"


def upstream_statistics(name: str, chain: CompiledDiscoveryChain) -> str:
    """Returns the prefix of the statistics of an upstream's listener, which has this name."""
    if name.startswith("prepared_query:"):
        return f"upstream.{re.sub('[.:]', '_', name)}"
    if not chain.datacenter and (peer := next(iter((chain.targets or {}).values())).peer):
        service, peer = (re.sub("[.:]", "_", part) for part in (chain.service_name, peer))
        return f"upstream_peered.{service}.default.{peer}"
    return service_statistics(chain.service_name, chain.datacenter)
