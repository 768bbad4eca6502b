"""Counts the configurations that a sidecar in a simulated branch gets when 200 entries change.

Each entry is the resolver of one of its upstreams, so each of them changes the configuration.
"""

import json
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any
from unittest import mock

from bench.sites.figure import Figure
from proconsul.mesh.envoy.resources import CLUSTER
from tests.support.simulation.envoy_rules import decode
from tests.support.simulation.federation import Federation, simulate
from tests.support.simulation.machine import Machine

UPSTREAMS = [f"api-{number}" for number in range(200)]
WRITE_EVERY_S = 0.01


def measure() -> Iterator[Figure]:
    """Yields a figure for one transaction, and one for single writes."""
    with simulate() as federation:
        (hub,) = federation.add_datacenter("dc1", s1="server,gateway")
        (site,) = federation.add_branch("dc2", t1="server,gateway")
        envoy = _start_sidecar(site)
        count = _updates(federation, envoy, 11, partial(_apply_directory, hub))
        work = f"A site's proxy after `config apply` of {len(UPSTREAMS)} entries"
        yield Figure(work, f"{count} updates", "One", count == 1)
        count = _updates(federation, envoy, 12, partial(_write_singly, hub))
        seconds = len(UPSTREAMS) * WRITE_EVERY_S
        work = f"The same after {len(UPSTREAMS)} single writes in {seconds:g} s"
        yield Figure(work, f"{count} updates", "One for each second, and two", count <= seconds + 2)


def _start_sidecar(site: Machine) -> Any:
    """Returns the model of its Envoy."""
    upstreams = [
        {"DestinationName": name, "LocalBindPort": port}
        for port, name in enumerate(UPSTREAMS, 5000)
    ]
    connect = {"SidecarService": {"Proxy": {"Upstreams": upstreams}}}
    site.put("/v1/agent/service/register", {"Name": "web", "Port": 80, "Connect": connect})
    site.units["web"] = ["connect", "envoy", "-sidecar-for", "web", "-token", site.token]
    site.start("web")
    site.federation.sleep(20)
    return site.running["web"].program


def _updates(
    federation: Federation, envoy: Any, timeout_s: int, write: Callable[[list[Any]], None]
) -> int:
    """Gives all upstreams a new connect timeout, and returns the number of the proxy's updates."""
    entry = {"Kind": "service-resolver", "ConnectTimeout": f"{timeout_s}s"}
    with mock.patch.object(envoy, "_apply", wraps=envoy._apply) as apply:  # noqa: SLF001 - a spy
        write([entry | {"Name": name} for name in UPSTREAMS])
        federation.sleep(200)
    clusters = (decode(CLUSTER, row.body) for row in envoy.resources.of_type(CLUSTER).values())
    assert sum(row.connect_timeout.seconds == timeout_s for row in clusters) == len(UPSTREAMS)
    return apply.call_count


def _apply_directory(hub: Machine, entries: list[Any]) -> None:
    folder = hub.federation.directory / "policy"
    folder.mkdir()
    for entry in entries:
        (folder / f"{entry['Name']}.json").write_text(json.dumps(entry))
    hub.run(f"config apply {folder}")


def _write_singly(hub: Machine, entries: list[Any]) -> None:
    federation = hub.federation
    began = federation.now
    for number, entry in enumerate(entries, 1):
        hub.put("/v1/config", entry)
        federation.sleep(max(0, began + number * WRITE_EVERY_S - federation.now))
