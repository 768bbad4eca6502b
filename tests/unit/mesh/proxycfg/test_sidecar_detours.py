"""How the connect timeout of a sidecar follows the links. The time is virtual."""

import asyncio

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster

from proconsul.domain.catalog import types as c
from proconsul.domain.errors import NoLeaderError, PermissionDeniedError, UnknownMethodError
from proconsul.domain.federation.round_trips import RoundTrips
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.discovery_chain.types import DiscoveryChainResponse
from proconsul.mesh.envoy.resources import CLUSTER
from proconsul.rpc import methods
from tests.support.proxy_support import chain_of, running_agent, sidecar_row
from tests.unit.mesh.proxycfg.test_proxy_isolation import DB, TO_DB, sidecar

GATEWAYS = [sidecar_row("gateway", host) for host in ("10.0.0.8", "10.0.0.9")]


def through(*hops: str) -> c.DatacenterIndexedCheckServiceNodes:
    return c.DatacenterIndexedCheckServiceNodes(
        datacenter_nodes={"dc2": GATEWAYS}, next_hops={"dc2": hops}
    )


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("routes", "measured", "timeout_ms"),
    [
        (through(), RoundTrips(), 5000),
        (through(), RoundTrips(steps_ms={"dc2": 1000}), 6000),
        (through("dc2"), RoundTrips(steps_ms={"dc3": 1000}), 5000),
        (through("dc2", "dc3"), RoundTrips(), 5000),
        (through("dc3"), RoundTrips(steps_ms={"dc3": 1000}), 9000),
        (NoLeaderError(), NoLeaderError(), 5000),
        (PermissionDeniedError(), UnknownMethodError("Internal.RoundTrips"), 5000),
    ],
)
async def test_the_connect_timeout_follows_the_slowest_route(
    routes: object, measured: object, timeout_ms: int
) -> None:
    redirect = from_map(
        {"Kind": "service-resolver", "Name": "db", "Redirect": {"Datacenter": "dc2"}}
    )
    defaults = from_map({"Kind": "service-defaults", "Name": "db", "Protocol": "http"})
    chain = chain_of("db", redirect, defaults, mode="local")
    async with running_agent() as agent:
        agent.servers.set("DiscoveryChain.Get db", DiscoveryChainResponse(chain=chain))
        agent.servers.set("db.dc2", c.IndexedCheckServiceNodes(nodes=[DB]))
        agent.servers.set(methods.INTERNAL_SERVICE_DUMP, c.ServiceDump(nodes=GATEWAYS))
        agent.servers.set(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, routes)
        seen = agent.serve(sidecar(TO_DB))
        await asyncio.sleep(5)
        agent.servers.set(methods.INTERNAL_ROUND_TRIPS, measured)
        await asyncio.sleep(10)
    (body,) = (row.body for name, row in seen[-1].of_type(CLUSTER).items() if "db." in name)
    cluster = Cluster.FromString(body)
    assert cluster.connect_timeout.ToMilliseconds() == timeout_ms
