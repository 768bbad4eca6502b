"""What Consul has changed in proxies after 1.16."""

from typing import Any

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.extensions.upstreams.http.v3.http_protocol_options_pb2 import HttpProtocolOptions

from proconsul.domain.catalog import types as c
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryResponse
from proconsul.mesh.envoy.clusters import CONNECTIONS_MAX
from proconsul.mesh.envoy.resources import CLUSTER, ResourceSet
from proconsul.mesh.envoy.routes import virtual_host
from proconsul.rpc import methods
from tests.support.proxy_support import chain_of, running_agent, sidecar_row
from tests.support.waiting import until


def entry(kind: str, name: str, **fields: Any) -> Any:
    result = from_map({"Kind": kind, "Name": name, **fields}).normalize()
    result.validate()
    return result


def clusters_of(resources: ResourceSet) -> dict[str, Any]:
    return {name: Cluster.FromString(row.body) for name, row in resources.by_type[CLUSTER].items()}


def test_a_negative_request_timeout_of_a_resolver_is_no_limit() -> None:
    """Consul #19992"""
    splits = [{"Weight": 50, "Service": "slow"}, {"Weight": 50, "Service": "fast"}]
    entries = (
        entry("proxy-defaults", "global", Config={"protocol": "http"}),
        entry("service-resolver", "slow", RequestTimeout="-1s"),
        entry("service-resolver", "fast", RequestTimeout="1s"),
        entry("service-splitter", "both", Splits=splits),
    )
    for service in ("slow", "both"):
        action = virtual_host(chain_of(service, *entries), ["*"]).routes[0].route
        assert (action.HasField("timeout"), action.timeout.ToNanoseconds()) == (True, 0)


async def test_the_limits_of_a_mesh_gateway_apply_to_services_but_not_to_servers() -> None:
    """Consul #20945"""
    central = {"Defaults": {"Limits": {"MaxConnections": 7}}}
    defaults = ConfigEntryResponse(entry=entry("service-defaults", "gw", UpstreamConfig=central))
    gateway = c.NodeService(c.MESH_GATEWAY, "gw", "gw", port=443, meta={c.META_WAN_FEDERATION: "1"})
    remote = {"dc2": [c.CheckServiceNode(c.Node(address="10.2.0.1"), gateway)]}
    async with running_agent() as agent:
        agent.servers.set(f"{methods.CONFIG_ENTRY_GET} gw", defaults)
        agent.servers.set(
            methods.INTERNAL_SERVICE_DUMP, c.ServiceDump(nodes=[sidecar_row("db", "10.0.0.2")])
        )
        agent.servers.set(
            methods.FEDERATION_STATE_LIST_MESH_GATEWAYS,
            c.DatacenterIndexedCheckServiceNodes(datacenter_nodes=remote),
        )
        seen = agent.serve(gateway)
        await until(lambda: bool(seen))
        resources = seen[0]
    assert {
        (name.partition(".")[0], cluster.circuit_breakers.thresholds[0].max_connections.value)
        for name, cluster in clusters_of(resources).items()
    } == {("db", 7), ("dc2", 7), ("server", CONNECTIONS_MAX)}


async def test_an_application_gets_its_own_protocol_and_an_exposed_path_may_have_another() -> None:
    """Consul #18573"""
    probe = c.ExposePath(listener_port=81, path="/health", local_path_port=80)
    proxy = c.ConnectProxyConfig(
        "web",
        local_service_port=80,
        config={"protocol": "http2"},
        expose=c.ExposeConfig(paths=[probe]),
    )
    async with running_agent() as agent:
        seen = agent.serve(c.NodeService(c.CONNECT_PROXY, "p", "p", port=21000, proxy=proxy))
        await until(lambda: bool(seen))
        resources = seen[0]
    clusters = clusters_of(resources)
    for name, version in (("local_app", "http2"), ("exposed_cluster_80", "http")):
        (packed,) = clusters[name].typed_extension_protocol_options.values()
        explicit = HttpProtocolOptions.FromString(packed.value).explicit_http_config
        assert explicit.HasField(f"{version}_protocol_options")
