"""When a sidecar closes the connections on which our gateways forward a peer's requests.

See docs/design/envoy.md.
"""

import itertools

import pytest

from proconsul.domain.mesh.config_entries.disconnects import Disconnect
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.forwarding import gateway_hint
from proconsul.mesh.envoy.tls import PeerTrust
from tests.unit.mesh.xds.test_xds_retirement import Proxy, sidecar

EAST = PeerTrust("east", "e.consul", "")
WEST = PeerTrust("west", "w.consul", "")


def access(intention: bool | None, default_allows: bool) -> ServiceAccess:
    peers = {} if intention is None else {"east": ServiceAccess({}, intention)}
    return ServiceAccess({}, default_allows, peers=peers, other_peers=default_allows)


@pytest.mark.parametrize("exported_to", [(), (EAST,), (WEST,)])
def test_they_follow_the_intentions_and_outlast_a_route(exported_to: tuple[PeerTrust, ...]) -> None:
    cases = itertools.product((True, False, None), (True, False), ("east", "west"))
    for intention, default_allows, disconnected in cases:
        proxy = Proxy()
        proxy.update(sidecar(access(True, False), "http", peers=(EAST,), datacenter="dc1"))
        (forwarded,) = (
            chain.SerializeToString()
            for chain in proxy.listener.filter_chains
            if gateway_hint("east") in chain.filter_chain_match.application_protocols
        )
        settings = {"peers": exported_to, "disconnects": (Disconnect(1, disconnected, "*", "db"),)}
        proxy.update(
            sidecar(access(intention, default_allows), "http", datacenter="dc1", **settings)
        )
        is_allowed = default_allows if intention is None else intention
        assert proxy.is_open(forwarded) == (is_allowed and disconnected != "east")
