"""Entries and registrations that name a peer have the same outcome here and in a current Consul."""

import random
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from tests.current.roles_requests import Step
from tests.current.roles_support import PROGRAMS, datacenter
from tests.current.test_current_clients import compare
from tests.interop.agent_support import AgentProcess

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.given("CONSUL")]
OVERRIDES = {"OverrideMeshGateway": {"Mode": "remote"}, "OverrideConnectTimeout": "7s"}


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[AgentProcess]]:
    with ExitStack() as stack:
        sites = [datacenter(tmp_path_factory.mktemp(name), name) for name in reversed(PROGRAMS)]
        yield [stack.enter_context(site).server for site in sites]


def differences(servers: list[AgentProcess], steps: list[Step]) -> str:
    """Ignores missing virtual IPs, which our servers allocate only once they are needed."""
    known = ("autovirtualips: only theirs", "taggedaddresses: only theirs, {'consul-virtual'")
    found = compare(servers, steps)
    return "\n".join(line for line in found if not any(text in line for text in known))


def write(kind: str, name: str, **fields: Any) -> Step:
    return "PUT", "config", {"Kind": kind, "Name": name, **fields}


def target(rng: random.Random, service: str) -> dict[str, str]:
    """Some targets are invalid. No other service that they name has entries."""
    fields = {
        "Service": rng.choice(["", service, "other", "other"]),
        "Peer": rng.choice(["", "east", "east", "west"]),
        "Datacenter": rng.choice(["", "", "", "", "", "dc2"]),
    }
    return {key: value for key, value in fields.items() if value}


def generated_steps(rng: random.Random, number: int) -> Iterator[Step]:
    front, first, second = (f"{name}{number}" for name in ("front", "a", "b"))
    for name in (first, second):
        failover = {"*": {"Targets": [target(rng, name) for _ in range(rng.randint(1, 3))]}}
        route = rng.choice([{"Redirect": target(rng, name)}, {"Failover": failover}])
        yield write("service-resolver", name, ConnectTimeout=rng.choice(["0s", "3s"]), **route)
        yield write("service-defaults", name, MeshGateway={"Mode": rng.choice(["", "remote"])})
    splits = [{"Weight": 60, "Service": first}, {"Weight": 40, "Service": second}]
    yield write("service-splitter", front, Splits=splits)
    to_second = {"Match": {"HTTP": {"PathExact": "/b"}}, "Destination": {"Service": second}}
    yield write("service-router", front, Routes=[to_second])
    for name in (first, front):
        yield "GET", f"discovery-chain/{name}", None
        yield "POST", f"discovery-chain/{name}?compile-dc=dc3", OVERRIDES
    yield "GET", f"config/service-resolver/{first}", None


def test_generated_chains_into_peers_are_equal(servers: list[AgentProcess]) -> None:
    rng = random.Random(45)
    defaults = {"Config": {"protocol": "http"}, "MeshGateway": {"Mode": "local"}}
    steps = [step for number in range(60) for step in generated_steps(rng, number)]
    assert not differences(servers, [write("proxy-defaults", "global", **defaults), *steps])


def test_upstreams_in_peers_are_registered_and_merged_alike(servers: list[AgentProcess]) -> None:
    def register(*upstreams: dict[str, str]) -> Step:
        rows = [
            {"DestinationName": "db", "LocalBindPort": at, **row}
            for at, row in enumerate(upstreams, 1)
        ]
        proxy = {"DestinationServiceName": "web", "Upstreams": rows}
        service = {"Kind": "connect-proxy", "Service": "web-proxy", "Port": 9, "Proxy": proxy}
        return (
            "PUT",
            "catalog/register",
            {"Node": "pod", "Address": "192.0.2.1", "Service": service},
        )

    east = {"DestinationPeer": "east"}
    override = {
        "Name": "db",
        "Peer": "east",
        "ConnectTimeoutMs": 2,
        "MeshGateway": {"Mode": "remote"},
    }
    steps = [
        write("service-defaults", "web", UpstreamConfig={"Overrides": [override]}),
        register(east, east),
        register(east | {"Datacenter": "dc2"}),
        register({}, east, {"destination_peer": "west"}),
        ("GET", "catalog/connect/web", None),
        ("GET", "health/connect/web?merge-central-config", None),
    ]
    assert not differences(servers, steps)
