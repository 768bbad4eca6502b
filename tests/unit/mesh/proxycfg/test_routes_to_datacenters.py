"""Who may use a mesh gateway's routes to other datacenters (docs/design/tunnels.md). The time is virtual."""

import asyncio
import re
from collections.abc import AsyncIterator
from copy import replace
from itertools import product

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3.extension_pb2 import TypedExtensionConfig
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.domain.catalog import types as c
from proconsul.domain.federation.gateway_banner import Banner
from proconsul.domain.mesh.ca.leaf_holders import LeafHolderAddresses
from proconsul.mesh.envoy.resources import LISTENER, ResourceSet
from proconsul.mesh.proxycfg.host import HostMonitor
from proconsul.mesh.proxycfg.own_addresses import GRACE_S
from proconsul.net import netlink
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from tests.support.imports_support import EXPOSING, GATEWAY, Importer, bundle, decoded, sources
from tests.support.proxy_support import ENVIRONMENT, Agent, sidecar_row
from tests.support.simulation import envoy_rules as rules

pytestmark = pytest.mark.virtual_time
SERVICES = "dc2.internal.t.consul"
SERVERS = "server.dc2.consul"
SERVER = "10.0.0.2"
PROXY = "10.0.0.5"
BRIDGE = "172.17.0.0/16"
STRANGERS = ("203.0.113.7", "10.0.0.77", "10.7.0.1", "127.0.0.1", "172.17.0.2", GATEWAY.address)
INSIDE = ("10.0.0.66", 5432), ("10.0.0.67", 22)


class Site(Importer):
    """dc2 has registered gateways inside this datacenter."""

    def __init__(self, scope: TaskScope) -> None:
        self._agent = Agent(scope, replace(ENVIRONMENT, host=HostMonitor()))
        super().__init__(self._agent.servers)
        self.federate(*INSIDE)
        self._seen = self._agent.serve(replace(GATEWAY, meta=EXPOSING))

    def change_gateway(self, **fields: object) -> None:
        self._agent.state.add_service(replace(GATEWAY, meta=EXPOSING, **fields), "")

    def hold_leaves(self, *addresses: str) -> None:
        response = LeafHolderAddresses(addresses=addresses)
        self._agent.servers.set(methods.CONNECT_CA_LEAF_HOLDERS, response)

    async def resources(self) -> ResourceSet:
        await asyncio.sleep(5)
        return self._seen[-1]


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    monkeypatch.setattr(netlink, "container_networks", lambda: frozenset({BRIDGE}))
    async with TaskScope("proxies") as scope:
        yield Site(scope)


def reached(found: ResourceSet, source: str) -> set[str]:
    """Returns the clusters for dc2 to which the name of any chain or cluster leads a caller."""
    clusters = decoded(found, Cluster)
    guards = decoded(found, TypedExtensionConfig)
    listener = decoded(found, Listener)[f"default:{GATEWAY.address}:8443"]
    matched = (n for chain in listener.filter_chains for n in chain.filter_chain_match.server_names)
    targets = set()
    for prefix, pattern in product(("", "a."), (*matched, *clusters)):
        name = prefix + pattern.replace("*", "b")
        cluster = ""
        for entry in rules.select_chain(listener, "tls", name, ()).filters:
            if entry.name in guards:
                if not rules.admits(rules.settings(guards[entry.name]).rules, source, name):
                    break
            elif entry.name.endswith("sni_cluster"):
                cluster = name
            elif entry.name.endswith("tcp_proxy"):
                targets.add(cluster or rules.settings(entry).cluster)
    return {name for name in targets & clusters.keys() if "dc2" in name}


@pytest.mark.parametrize("hops", [(), ("dc2",), ("dc2", "hub")])
async def test_no_name_leads_a_stranger_to_another_datacenter(
    site: Site, hops: tuple[str, ...]
) -> None:
    site.federate(*INSIDE, next_hops={"dc2": hops})
    found = await site.resources()
    assert reached(found, SERVER) == {name for name in decoded(found, Cluster) if "dc2" in name}
    assert reached(found, SERVER) - reached(found, PROXY) == {SERVERS}
    assert not any(reached(found, source) for source in STRANGERS)


async def test_a_relay_leads_strangers_only_to_servers_behind_checked_gateways(site: Site) -> None:
    (before,) = decoded(await site.resources(), Listener).values()
    site.federate(*INSIDE, next_hops={"dc2": ("dc2",)}, is_relay=True)
    found = await site.resources()
    assert reached(found, STRANGERS[0]) == {SERVERS}
    assert decoded(found, Cluster)[SERVERS].health_checks
    after = decoded(found, Listener)[before.name]
    assert all(chain in after.filter_chains for chain in before.filter_chains)


async def test_callers_come_and_go_without_a_change_of_the_listener(site: Site) -> None:
    before = await site.resources()
    site.register(sidecar_row("db", "10.1.0.6"))
    assert (await site.resources()).of_type(LISTENER) == before.of_type(LISTENER)
    site.run_servers("10.0.0.3")
    assert SERVERS in reached(await site.resources(), SERVER)
    await asyncio.sleep(GRACE_S)
    after = await site.resources()
    assert sources(after, f"*.{SERVICES}") == ["10.0.0.3/32", "10.1.0.6/32"]
    assert sources(after, SERVERS) == ["10.0.0.3/32"]


@pytest.mark.parametrize(("setting", "added"), [(["10.9.0.0/16"], ["10.9.0.0/16"]), ("typo", [])])
async def test_a_setting_adds_to_the_proxies_and_the_servers(
    site: Site, setting: object, added: list[str]
) -> None:
    site.change_gateway(proxy=c.ConnectProxyConfig(config={"federation_source_cidrs": setting}))
    found = await site.resources()
    assert sources(found, SERVERS) == [f"{SERVER}/32", *added]
    assert sources(found, f"*.{SERVICES}") == [f"{SERVER}/32", f"{PROXY}/32", *added]


async def test_a_server_adds_single_addresses(site: Site) -> None:
    site.run_servers(SERVER, port=0, source_ips="10.8.0.1,0.0.0.0/0,name")
    assert sources(await site.resources(), SERVERS) == [f"{SERVER}/32", "10.8.0.1/32"]


@pytest.mark.parametrize("is_on_host", [True, False])
async def test_a_servers_node_counts_only_on_a_hosts_network(site: Site, is_on_host: bool) -> None:
    site.run_servers(SERVER, port=0, host_ip="10.5.0.1")
    if is_on_host:
        site.change_gateway(address="10.0.0.8")
    assert ("10.5.0.1/32" in sources(await site.resources(), SERVERS)) == is_on_host


async def test_a_relays_checks_accept_every_banner(site: Site) -> None:
    site.federate(*INSIDE, next_hops={"dc2": ("dc2",)}, is_relay=True)
    (check,) = decoded(await site.resources(), Cluster)[SERVERS].health_checks
    parts = (bytes.fromhex(part.text).decode() for part in check.tcp_health_check.receive)
    pattern = re.compile(".*".join(parts), re.DOTALL)
    assert all(map(pattern.search, Banner))
    assert not pattern.search("220 mail gateway ESMTP\r\n")


async def test_a_caller_on_the_gateways_machine_may_be_behind_a_bridge(site: Site) -> None:
    site.peer(bundle("east"))
    site.register(sidecar_row("db", ENVIRONMENT.address))
    found = await site.resources()
    assert BRIDGE in sources(found, f"*.{SERVICES}")
    assert BRIDGE in sources(found, "*.external.east.consul")
    assert BRIDGE not in sources(found, SERVERS)
    site.run_servers(ENVIRONMENT.address)
    assert BRIDGE in sources(await site.resources(), SERVERS)


async def test_a_bridge_with_the_wan_address_has_strangers(site: Site) -> None:
    site.change_gateway(tagged_addresses={"wan": c.ServiceAddress("172.17.0.1", 8443)})
    site.register(sidecar_row("db", ENVIRONMENT.address))
    found = await site.resources()
    assert reached(found, ENVIRONMENT.address)
    assert not reached(found, "172.17.0.2")


async def test_a_holder_of_a_leaf_reaches_services_and_changes_no_listener(site: Site) -> None:
    holder = "10.0.0.77"
    before = await site.resources()
    site.hold_leaves(holder)
    during = await site.resources()
    assert reached(during, holder) == reached(during, PROXY) != set()
    assert during.of_type(LISTENER) == before.of_type(LISTENER)
    site.hold_leaves()
    assert not reached(await site.resources(), holder)
