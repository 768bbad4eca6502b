"""The traffic of idle sites that `proconsul setup` has made. It needs root, and little CPU time.

    python -m bench.idle [--minutes 30] [--consul BINARY]

A site is one machine with a server, a gateway and a sidecar. It has called each of its three HTTP upstreams
in dc1 once. Bytes are counted in both directions, with all headers. The federations run concurrently.
"""

import argparse
import re
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ProcessPoolExecutor
from copy import replace
from functools import partial
from pathlib import Path

from proconsul.dev import netns, proof
from proconsul.dev.mesh import upstream
from proconsul.dev.programs import Programs
from proconsul.dev.waiting import Missing
from proconsul.testing.worlds import DatacenterSpec, NetnsNetwork, Software, World
from tests.e2e.exchanges.topology import CALLER, Topology, proxy_defaults, wait
from tests.e2e.nat_sites import BOTH
from tests.e2e.peered_clusters import cluster_spec
from tests.e2e.setup_federation import Node
from tests.e2e.typed_machines import only_gateways, some_machines
from tests.support import peers

UPSTREAM_PORTS = {"orders": 5000, "prices": 5001, "stock": 5002}
APPLICATION_PORT = 8080
APPLICATION = [sys.executable, "-m", "http.server", "-b", "127.0.0.1", str(APPLICATION_PORT)]
DIRECT = {"One of two datacenters": "-full"}
SPOKES = {
    "A spoke": "-full -spoke",
    "An outbound-only spoke": "-full -outbound-only",
    "An outbound-only branch": "-branch -outbound-only",
}
"""The flags of each site's invitation."""
MINUTE_S = 60.0
SETTLING_MINUTES = 6
"""By then gossip has slowed down, and most connections of the start have closed."""
MONTH_S = 30 * 86400

type Rates = dict[str, tuple[float, float]]
"""By site: the GB a month during the second minute, and later."""


def _rates(counters: Mapping[str, Callable[[], int]], idle_s: float) -> Rates:
    def gb_per_month(seconds: float) -> dict[str, float]:
        before = {site: count() for site, count in counters.items()}
        time.sleep(seconds)
        factor = MONTH_S / seconds / 1e9
        return {site: (count() - before[site]) * factor for site, count in counters.items()}

    time.sleep(MINUTE_S)
    early = gb_per_month(MINUTE_S)
    time.sleep((SETTLING_MINUTES - 2) * MINUTE_S)
    later = gb_per_month(idle_s)
    return {site: (early[site], later[site]) for site in counters}


def measure_ours(relay_count: int, idle_s: float) -> Rates:
    """Measures the sites of one federation. It must be healthy at the end."""
    flags = SPOKES if relay_count else DIRECT
    hub_count = max(relay_count, 1)
    numbers = range(1, hub_count + len(flags) + 1)
    with (
        tempfile.TemporaryDirectory() as directory,
        some_machines(Path(directory), numbers, only_gateways()) as machines,
    ):
        nodes = [Node(machine, f"dc{machine.number}", "box", BOTH) for machine in machines]
        for node in nodes:
            node.run(f"PATH={Path(peers.envoy()).parent}:$PATH")
        hub = nodes[0]
        _start_hub(hub)
        for relay in nodes[1:hub_count]:
            _join(hub, relay, "-full")
        if relay_count:
            relays = " ".join(relay.datacenter for relay in nodes[:relay_count])
            hub.until(f"proconsul federation relays {relays}")
        sites = dict(zip(flags, nodes[hub_count:], strict=True))
        for name, site in sites.items():
            _join(hub, site, flags[name])
            _call_upstreams(site)
        suffix = {0: "", 1: ", with one relay", 2: ", with two relays"}[relay_count]
        counters = {
            name + suffix: partial(netns.interface_bytes, site.shell.namespace, "lan")
            for name, site in sites.items()
        }
        rates = _rates(counters, idle_s)
        hub.until("proconsul federation status")
        return rates


def _start_hub(hub: Node) -> None:
    if error := hub.set_up():
        raise SystemExit(error)
    hub.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
    hub.wait_until_ready()
    hub.run(f"{' '.join(APPLICATION)} > application.log 2>&1 &")
    for name in UPSTREAM_PORTS:
        hub.add_service(f"{name} -port {APPLICATION_PORT} -protocol http")
        hub.run(f"proconsul intention create '*' {name}")
        hub.run(f"proconsul intention create 'branches:*' {name}")


def _join(hub: Node, site: Node, flags: str) -> None:
    output = hub.until(
        f"proconsul federation invite {flags} -service {_caller(site)} {site.datacenter}"
    )
    (invitation,) = set(re.findall(r"proconsul1_\S+", output))
    if error := site.set_up(f"-join {invitation}"):
        raise SystemExit(error)
    owner = site if "-branch" in flags else hub
    site.run(f"export CONSUL_HTTP_TOKEN={owner.run('cat own/config/tokens/management')}")
    site.wait_until_ready()


def _caller(site: Node) -> str:
    return f"till-{site.datacenter}"


def _call_upstreams(site: Node) -> None:
    upstreams = (f"-upstream {name}.dc1:{port}" for name, port in UPSTREAM_PORTS.items())
    site.add_service(f"{_caller(site)} {' '.join(upstreams)}")
    for name, port in UPSTREAM_PORTS.items():
        wait(partial(_call, site.shell.namespace, port), f"{name} responds")


def measure_consul(binary: str, idle_s: float) -> Rates:
    """Measures one of two datacenters. Consul has no `setup`, so its gateway has a machine of its own."""
    software = Software.CURRENT_CONSUL
    config = {"config_entries": {"bootstrap": [proxy_defaults(has_tags=True)]}}
    datacenters = (
        DatacenterSpec(name, software=software, agent_config=config) for name in ("dc1", "dc2")
    )
    spec = replace(cluster_spec(software), datacenters=tuple(datacenters))
    network = NetnsNetwork()
    with World(spec, network, Programs(current_consul=binary)) as world:
        world.start()
        proof.ready(world, 240)
        topology = Topology(world, (), ())
        mesh = topology.mesh
        (called,) = world.gateways("dc1")
        (caller,) = world.gateways("dc2")
        world.run(called, "application", APPLICATION)
        for name in UPSTREAM_PORTS:
            mesh.configure("service-defaults", name, Protocol="http")
            mesh.configure(
                "service-intentions", name, Sources=[{"Name": CALLER, "Action": "allow"}]
            )
            topology.start_sidecar(
                mesh, called, {"Name": name, "ID": name, "Port": APPLICATION_PORT}
            )
        upstreams = (
            {**upstream(name, "dc1"), "LocalBindPort": port}
            for name, port in UPSTREAM_PORTS.items()
        )
        topology.start_sidecar(mesh, caller, {"Name": CALLER, "ID": CALLER, "Port": 1}, *upstreams)
        for name, port in UPSTREAM_PORTS.items():
            wait(partial(_call, topology.namespace(caller), port), f"{name} responds")
        return _rates(
            {"One of two datacenters of Consul": partial(network.wan_bytes, caller)}, idle_s
        )


def _call(namespace: str, port: int) -> None:
    with netns.connect(namespace, ("127.0.0.1", port), 10) as connection:
        connection.sendall(b"HEAD / HTTP/1.1\r\nHost: service\r\n\r\n")
        if b" 200 " not in (response := connection.recv(99)):
            raise Missing(repr(response))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--minutes", type=int, default=30, help="how long the later traffic is counted"
    )
    parser.add_argument("--consul", help="the binary of Consul 2.0.4")
    flags = parser.parse_args()
    idle_s = flags.minutes * MINUTE_S
    runs = [partial(measure_consul, flags.consul)] if flags.consul else []
    runs += (partial(measure_ours, relay_count) for relay_count in range(3))
    # Each federation needs a process, because the names of its namespaces contain the pid.
    with ProcessPoolExecutor(len(runs), max_tasks_per_child=1) as pool:
        results = [pool.submit(run, idle_s) for run in runs]
        print(f"| GB a month | In the second minute | In {flags.minutes} later minutes |")
        print("|---|---:|---:|")
        for result in results:
            for site, (early, later) in result.result().items():
                print(f"| {site} | {early:.2f} | {later:.2f} |")


if __name__ == "__main__":
    main()
