"""Turns an imported service into the target of an upstream.

A missing peering, bundle or instance gives a target without endpoints, so that only its own calls fail.
"""

from collections.abc import Container
from copy import replace

from proconsul.domain.mesh.call.route import MeshRoute
from proconsul.domain.mesh.discovery_chain.types import DiscoveryTarget
from proconsul.mesh.envoy.tls import PeerTrust, ProxyTrust
from proconsul.mesh.envoy.upstreams import UpstreamTarget
from proconsul.mesh.proxycfg import fetch, imports
from proconsul.mesh.proxycfg.destinations import GATEWAYS, DestinationFilter
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.imports import ImportedService
from proconsul.mesh.proxycfg.inputs import ProxyInputs

_NOBODY = "spiffe://peer.invalid/nobody"
"""A cluster without an identity would accept every certificate. It has no endpoints either."""


class PeerTargets:
    """The services of peers, as one proxy calls them."""

    def __init__(
        self,
        inputs: ProxyInputs,
        agent: ProxyEnvironment,
        trust: ProxyTrust,
        permitted: DestinationFilter,
    ) -> None:
        self._inputs = inputs
        self._agent = agent
        self._permitted = permitted
        self._own_domains = trust.domains

    def roots(self, peer: str) -> PeerTrust | None:
        """Returns the roots of a peer, unless it has none that can be trusted."""
        found = self._inputs.get(imports.trust, peer, self._own_domains)
        if found and found.problem:
            self._inputs.leave_out(f"the peer {peer!r}", found.problem)
        return found.roots if found else None

    def service(self, peer: str, name: str) -> ImportedService:
        """Returns what is known about a service. Without roots, its instances are not even fetched."""
        found = self._inputs.get(imports.service, peer, name) if self.roots(peer) else None
        return found or ImportedService()

    def target(
        self,
        target: DiscoveryTarget,
        found: ImportedService,
        way: MeshRoute,
        only: Container[tuple[str, int]] | None = None,
    ) -> UpstreamTarget:
        """Returns the peer's gateways or ours. `only` selects some instances."""
        peer = target.peer or ""
        roots = self.roots(peer)
        names = found.names
        if roots is None or names is None or names.trust_domain != roots.domain:
            if found.is_refused or names:
                self._inputs.leave_out(
                    f"the service {target.service!r} of the peer {peer!r}", imports.REFUSED_NAMES
                )
            trust = self._inputs.get(imports.trust, peer, self._own_domains)
            peering = peer if trust and trust.is_peered else ""
            return UpstreamTarget(
                "", "", _NOBODY, (), is_routed_by_sni=True, peer=peering, roots=roots
            )
        endpoints = tuple(
            row
            for row in found.endpoints
            if only is None or (row.name or row.host, row.port) in only
        )
        return UpstreamTarget(
            "",
            names.sni,
            names.identities[0],
            self._through_gateways(endpoints)
            if way.has_own_gateways
            else self._direct(peer, endpoints),
            is_routed_by_sni=True,
            aliases=names.identities[1:],
            peer=peer,
            roots=roots,
        )

    def _through_gateways(self, remote: imports.Endpoints) -> imports.Endpoints:
        """Our gateways are only as healthy as the service behind them."""
        gateways = self._inputs.get(fetch.mesh_gateways, self._agent.datacenter) or ()
        gateways = self._permitted(GATEWAYS, gateways)
        if any(row.healthy for row in remote):
            return gateways
        return tuple(replace(row, healthy=False) for row in gateways)

    def _direct(self, peer: str, endpoints: imports.Endpoints) -> imports.Endpoints:
        outside = imports.reachable(peer, endpoints, self._agent.address, self._inputs)
        return self._permitted(GATEWAYS, outside)
