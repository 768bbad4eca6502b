"""Decides whether a proxy keeps its HTTP connections to another datacenter or a peer (docs/design/calls.md).

It keeps them only while it would learn of every planned change on their route. Otherwise they age quickly.

The cluster's digest covers the instances, the gateways of both sites and of all relays, the trust anchors,
and the settings of the called proxies. Other sites and measured round trips are not in it, so a join renews
nothing.

A gateway may learn of a change after the caller, and lead the new connection to the old instance. So for 20 s
after the last change, connections age after 5 s. That age also stays in these cases:

- A failover target is called without gateways.
- The caller's token cannot read the instances or the intentions of the service.
- An instance is not on a node of our agents. Consul's sidecars apply a denial only to new connections.

If a gateway learns of a drain more than 20 s late, a busy HTTP/1 connection stays until its age, and the
drain reports open calls. While a caller cannot reach the other site's servers, it leaves a critical instance
only at the age of 45 s. `services drain` does not depend on that.
"""

from copy import replace

from msgspec import msgpack

from proconsul.domain.base import encode
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.mesh.envoy.inbound import sources_by_hint
from proconsul.mesh.envoy.pools import KeptPool
from proconsul.mesh.envoy.resources import digest_of
from proconsul.mesh.envoy.upstreams import UpstreamTarget
from proconsul.mesh.proxycfg import fetch, links
from proconsul.mesh.proxycfg.entry_queries import entry
from proconsul.mesh.proxycfg.imports import ImportedService
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import ProxyQuery

SETTLING_S = 20.0
"""Connections age quickly for this long after a change, since a gateway may learn of it later than we do."""


async def chain_version(query: ProxyQuery, service: str, default_allows: bool) -> str:
    """Returns a digest of the parts of a service's intentions that apply only to new connections.

    These are the JWT providers, and the callers with filter chains of their own. On a connection to the
    shared chain, a later stream would outlast its caller's denial (docs/design/envoy.md).
    """
    query.make_optional()
    access = await fetch.access(query, service, default_allows)
    parts = access, access.datacenters.get(query.datacenter, access)
    facts = access.providers, list(map(sources_by_hint, parts))
    return digest_of(msgpack.encode(facts, order="sorted"), 8)


async def entry_version(query: ProxyQuery, kind: str, name: str) -> str:
    """Returns a digest of the contents of a config entry, which may be missing."""
    query.make_optional()
    found = replace(await entry(query, kind, name), create_index=0, modify_index=0)
    return digest_of(encode(found), 8)


class Pools:
    """Adds a `KeptPool` to the targets of one upstream that allow it."""

    def __init__(self, inputs: ProxyInputs, upstream: str, protocol: str, roots_pem: str) -> None:
        """`upstream` must differ for upstreams of one proxy that reach a target by different endpoints."""
        self._inputs = inputs
        self._is_http = protocol in HTTP_PROTOCOLS
        self._roots_pem = roots_pem
        self._upstream = upstream

    def to_datacenter(
        self, target: UpstreamTarget, found: fetch.Instances | None
    ) -> UpstreamTarget:
        """A local handshake costs little. Consul's sidecars apply a denial only to new connections."""
        if not (
            self._is_http and target.is_remote and target.endpoints and found and found.endpoints
        ):
            return target
        if found.may_run_consul:
            return target
        # We do not know the default policy of the other site.
        chains = [self._inputs.get(chain_version, found.service, each) for each in (False, True)]
        # After a change of these, the called proxy would close the connection, which can cut a response.
        entries = (
            (kinds.SERVICE_DEFAULTS, found.service),
            (kinds.PROXY_DEFAULTS, kinds.PROXY_CONFIG_GLOBAL),
            (kinds.MESH, kinds.MESH),
        )
        chains += [self._inputs.get(entry_version, kind, name) for kind, name in entries]
        if None in chains:
            return target
        admission = target.branch_roots or self._roots_pem, chains, sorted(found.proxy_settings)
        if not target.is_behind_gateways:
            version = self._settled_version(target, admission)
            return replace(target, pool=KeptPool(version)) if version else target
        route = (self._inputs.get(links.sidecar_routes) or {}).get(target.datacenter)
        if route is None:
            return target
        version = self._settled_version(target, (admission, found.endpoints, route.gateways))
        pool = KeptPool(version, route.is_redundant, hides_instances=len(found.endpoints) > 1)
        return replace(target, pool=pool) if version else target

    def to_peer(self, target: UpstreamTarget, found: ImportedService) -> UpstreamTarget:
        """A peer's gateway chooses an instance for each request, if the peer exports the service as HTTP."""
        is_exported_as_http = found.names and found.names.protocol in HTTP_PROTOCOLS
        if not (self._is_http and is_exported_as_http and target.roots):
            return target
        version = self._settled_version(target, (target.roots.roots_pem, found.endpoints))
        pool = KeptPool(version, has_other_routes=len(found.endpoints) > 1)
        return replace(target, pool=pool) if version else target

    def _settled_version(self, target: UpstreamTarget, facts: object) -> str:
        """Returns a digest of the facts, or "" for `SETTLING_S` after their last change.

        A series of changes thus replaces the cluster only twice.
        """
        # Envoy keeps the idle connections to a critical endpoint, for which a drain would wait.
        version = digest_of(msgpack.encode((facts, target.endpoints), order="sorted"), 8)
        name = f"the pool of {self._upstream} to {target.sni}"
        recent = self._inputs.linger(name, frozenset({version}), SETTLING_S)
        return version if len(recent) == 1 else ""
