"""Observes calls and xDS streams while the servers of a cluster are killed or replaced."""

import json
import math
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from proconsul.dev import netns
from tests.e2e.typed_machines import Machine
from tests.kubernetes import caller, pods
from tests.kubernetes.cluster import eventually
from tests.kubernetes.kube_api import Object
from tests.kubernetes.release import UPSTREAM, Release


@contextmanager
def no_call_fails(release: Release, machine: Machine, *names_of_api: str) -> Iterator[None]:
    """Calls from pod to pod, from pod to machine and from machine to pod until the block ends."""
    (web,) = release.cluster.ready_pods("app=web")
    in_pod = [*pods.entering(release.cluster.files_of(web) / "application"), "python3"]
    with (
        calling("pod", in_pod, dict.fromkeys(names_of_api, "api") | {UPSTREAM: "billing"}),
        calling("machine", netns.command(machine.namespace, [sys.executable]), {UPSTREAM: "api"}),
    ):
        yield


@contextmanager
def calling(source: str, python: list[str], services: dict[str, str]) -> Iterator[None]:
    """Calls each address until the block ends, and asserts that only its service has responded."""
    argv = [*python, "-c", Path(caller.__file__).read_text(), *services]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"calling\n"
        try:
            yield
        finally:
            results = json.loads(process.communicate()[0])
            print(f"[measured] calls of the {source}: {results}")
    for address, service in services.items():
        assert list(results[address]) == [service]


def agent_pid(release: Release, server: Object) -> int:
    """Process 1 of the container is tini, which the entry point starts."""
    init = (release.cluster.files_of(server) / "consul/pid").read_text().strip()
    return int(netns.run(["pgrep", "--oldest", "--parent", init]))


def leader(release: Release) -> Object:
    servers = {f"{server['status']['podIP']}:8300": server for server in release.servers()}
    return servers[release.api().get("/v1/status/leader")]


def streams(release: Release, server: Object) -> int:
    gauges = release.api(server).get("/v1/agent/metrics")["Gauges"]
    return int(
        sum(gauge["Value"] for gauge in gauges if gauge["Name"].endswith("xds.server.streams"))
    )


def wait_for_spread(release: Release, servers: list[Object]) -> None:
    """Waits until these servers serve all proxies, and none has more than its share plus 10%."""

    def streams_are_spread() -> list[int]:
        containers = [item for pod in release.cluster.pods() for item in pod["spec"]["containers"]]
        proxies = sum("consul-dataplane" in container["image"] for container in containers)
        counts = [streams(release, server) for server in servers]
        assert sum(counts) == proxies, counts
        assert max(counts) <= math.ceil(1.1 * proxies / len(servers)), counts
        return counts

    print(f"[measured] xDS streams per server: {eventually(streams_are_spread)}")
