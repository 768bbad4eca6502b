"""Prometheus, Traefik and HAProxy follow a service in three datacenters under the name of a group.

Only gateways join the datacenters, and dc3 runs Consul 1.8.7. A group routes nothing, so each instance has a
WAN address on the balancers' own machine, which stands for a public one. All have one private address.

See docs/design/branches.md.
"""

import json
import sys
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev import application
from proconsul.dev.api import Api
from proconsul.dev.netns_network import NetnsNetwork
from proconsul.dev.spec import DatacenterSpec, Software, WorldSpec
from proconsul.dev.waiting import Missing
from proconsul.dev.world import World
from proconsul.testing.worlds import Worlds
from tests.e2e.e2e_support import measured, nothing_exchanged, settles
from tests.e2e.real_consul import CONFIG
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.ci]

GROUP = "eu"
PROMETHEUS = 9090
TRAEFIK = 8080
HAPROXY = 8081
PUBLIC = {"a": "127.0.0.11", "b": "127.0.0.12", "c": "127.0.0.13", "e": "127.0.0.14"}
"""The address of each instance."""
HAPROXY_CONFIG = f"""
resolvers consul
  nameserver agent 127.0.0.1:8600
  accepted_payload_size 8192
  timeout resolve 500ms
  hold obsolete 1s
defaults
  mode http
  timeout connect 30s
  timeout client 30s
  timeout server 30s
listen web
  bind 127.0.0.1:{HAPROXY}
  balance roundrobin
  server-template web 6 _web._tcp.service.{GROUP}.consul resolvers consul init-addr none
"""


class Balancers:
    """The three programs, beside a client agent of dc1. They know no datacenter but the group."""

    def __init__(self, world: World, directory: Path) -> None:
        self._world = world
        self._host = host = world.host("dc1-g1")
        for name, address in PUBLIC.items():
            command = [sys.executable, application.__file__, name, address, "80"]
            world.run(host, name, command)
        discovery = {"server": "127.0.0.1:8500", "datacenter": GROUP, "refresh_interval": "1s"}
        scrape = {"job_name": "web", "consul_sd_configs": [discovery | {"tags": ["metrics"]}]}
        (directory / "prometheus.yml").write_text(json.dumps({"scrape_configs": [scrape]}))
        (directory / "haproxy.cfg").write_text(HAPROXY_CONFIG)
        commands = {
            "prometheus": [
                peers.prometheus(),
                f"--config.file={directory / 'prometheus.yml'}",
                f"--storage.tsdb.path={directory / 'data'}",
                f"--web.listen-address=127.0.0.1:{PROMETHEUS}",
            ],
            "traefik": [
                str(peers.programs() / "bin/traefik"),
                "--global.checknewversion=false",
                f"--entrypoints.web.address=127.0.0.1:{TRAEFIK}",
                f"--providers.consulcatalog.endpoint.datacenter={GROUP}",
                "--providers.consulcatalog.exposedbydefault=false",
                "--providers.consulcatalog.defaultrule=PathPrefix(`/`)",
                "--providers.consulcatalog.refreshinterval=1s",
                "--providers.providersthrottleduration=100ms",
            ],
            "haproxy": [peers.haproxy(), "-db", "-f", str(directory / "haproxy.cfg")],
        }
        for name, command in commands.items():
            world.run(host, name, command)

    def await_instances(self, event: str, passing: str, critical: str = "") -> None:
        """Waits until both balancers call exactly the `passing` instances, and Prometheus knows all."""
        health = dict.fromkeys(passing, "passing") | dict.fromkeys(critical, "critical")
        targets = {f"{PUBLIC[name]}:80": status for name, status in health.items()}

        def have_followed() -> None:
            seen = self._called(TRAEFIK), self._called(HAPROXY), self._targets()
            if seen != (set(passing), set(passing), targets):
                raise Missing(f"Traefik, HAProxy and Prometheus have {seen}")

        measured(event, have_followed, 120)

    def _api(self, port: int) -> Api:
        network = self._world.network
        return Api(lambda limit: network.connect(self._host, ("127.0.0.1", port), limit))

    def _called(self, port: int) -> set[str]:
        return {self._api(port).get("/")["name"] for _ in range(2 * len(PUBLIC))}

    def _targets(self) -> dict[str, str]:
        found = self._api(PROMETHEUS).get("/api/v1/targets")["data"]["activeTargets"]
        labels = [target["discoveredLabels"] for target in found]
        return {row["__address__"]: row["__meta_consul_health"] for row in labels}


def register(world: World, datacenter: str, name: str) -> None:
    """Traefik tells instances apart by their nodes and IDs alone, so those of the services differ."""
    row: dict[str, Any] = {
        "Node": "web",
        "Address": "10.10.0.99",
        "Service": {
            "ID": name,
            "Service": "web",
            "Tags": ["metrics", "traefik.enable=true"],
            "Address": PUBLIC[name] if datacenter == "dc1" else "10.10.0.99",
            "Port": 80,
            "TaggedAddresses": {"wan": {"Address": PUBLIC[name], "Port": 80}},
        },
    }
    settles(lambda: world.api(world.servers(datacenter)[0]).put("/v1/catalog/register", row))


def test_unchanged_programs_follow_a_service_across_datacenters(
    worlds: Worlds, tmp_path: Path
) -> None:
    local = {"translate_wan_addrs": True, "ports": {"http": 8500, "grpc": 8502, "dns": 8600}}
    datacenters = (
        DatacenterSpec("dc1", agent_config=local),
        DatacenterSpec("dc2"),
        DatacenterSpec("dc3", software=Software.CONSUL, joins_later=True),
    )
    with worlds(WorldSpec(datacenters, agent_config=CONFIG)) as world:
        network = world.network
        assert isinstance(network, NetnsNetwork)
        hub = world.api(world.host("dc1-s1"))
        entry = {"Kind": "datacenter-group", "Name": GROUP, "Datacenters": ["*"]}
        settles(lambda: hub.put("/v1/config", entry))
        balancers = Balancers(world, tmp_path)
        register(world, "dc1", "a")
        register(world, "dc2", "b")
        balancers.await_instances("two datacenters have instances", "ab")

        world.add_datacenter("dc3")
        register(world, "dc3", "c")
        balancers.await_instances("a datacenter of Consul joins", "abc")
        consul = world.api(world.host("dc3-s1"))
        assert b"No path" in consul.request("GET", f"/v1/health/service/web?dc={GROUP}")[2]

        register(world, "dc2", "e")
        consul.put("/v1/catalog/deregister", {"Node": "web", "ServiceID": "c"})
        balancers.await_instances("one instance comes and one goes", "abe")

        network.cut(world.host("dc2-g1"), "in", on=True)
        balancers.await_instances("a datacenter falls silent", "a", critical="be")
        network.cut(world.host("dc2-g1"), "in", on=False)
        balancers.await_instances("it returns", "abe")
        nothing_exchanged(world)
