"""A server whose state does not advance says so, stops relying on that state, and recovers."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from unittest import mock

import pytest

from proconsul.raft.applier import Applier
from tests.sim.federation.layouts import (
    client_in_secondary,
    starts_from,
    three_servers,
    three_servers_and_client,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service

type Fault = Callable[[Machine], AbstractContextManager[None]]


@contextmanager
def full_disk(server: Machine) -> Iterator[None]:
    server.is_disk_full = True
    yield
    server.is_disk_full = False


@contextmanager
def stuck_state_machine(server: Machine) -> Iterator[None]:
    applier: Applier = server.agent.core.server.raft._applier
    with mock.patch.object(applier, "_dispatch"):
        yield


def new_token(server: Machine) -> tuple[str, str]:
    token = server.put("/v1/acl/token", {"Policies": [{"Name": "global-management"}]})
    return token["AccessorID"], token["SecretID"]


def unhealthy(server: Machine) -> list[str]:
    rows = server.http("GET", "/v1/operator/autopilot/health").json()["Servers"]
    return [row["Name"] for row in rows if not row["Healthy"]]


def prefer(client: Machine, server: Machine) -> None:
    router = client.agent.core.router
    while (first := router.find_route(server.datacenter)).node != server.name:
        router.failed(first)


@pytest.mark.parametrize(
    ("fault", "leads"),
    [
        pytest.param(full_disk, False, marks=pytest.mark.ci),
        (full_disk, True),
        (stuck_state_machine, False),
    ],
)
@starts_from(three_servers_and_client)
def test_a_stalled_server_serves_neither_old_data_nor_a_deleted_token(
    federation: Federation, fault: Fault, leads: bool
) -> None:
    *servers, c1 = federation.of("dc1")
    leader = federation.leader("dc1")
    other, follower = (server for server in servers if server is not leader)
    stalled = leader if leads else follower
    prefer(c1, stalled)
    web = Service(other, "web", ["api.dc1"])
    api = Service(c1, "api")
    other.run("intention create web api")
    accessor, secret = new_token(other)
    federation.until(lambda: web.calls(api) and c1.http("GET", "/v1/agent/self", token=secret))
    assert c1.dig("web.service.consul") == [other.address]

    with fault(stalled):
        federation.until(lambda: other.http("PUT", "/v1/kv/a", b"1"))
        federation.sleep(1)
        other.put("/v1/kv/a", b"2")
        other.run(f"acl token delete -id {accessor}")
        other.run("intention create -replace -deny web api")
        other.run("maint -enable -service web")
        federation.sleep(9)

        for machine in (stalled, c1):
            assert machine.get("/v1/kv/a?stale&raw") == 2
            assert machine.dig("web.service.consul") != [other.address]
            for path in ("/v1/kv/a?stale", "/v1/agent/self"):
                assert machine.http("GET", path, token=secret).status == 403
        assert not web.calls(api)
        known_leader, age_ns = stalled.agent.core.server.context.contact()
        assert not known_leader
        assert age_ns > 8e9
        assert unhealthy(other) == [stalled.name]

    other.put("/v1/kv/a", b"3")
    federation.until(lambda: not unhealthy(other) and other.status(), 30)
    assert stalled.agent.core.server.readiness.has_caught_up()


@starts_from(client_in_secondary)
def test_a_secondary_that_cannot_store_a_deletion_asks_the_primary(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    t1, c2 = federation.of("dc2")
    accessor, secret = new_token(s1)
    federation.until(lambda: t1.http("GET", "/v1/agent/self", token=secret))
    with full_disk(t1):
        s1.run(f"acl token delete -id {accessor}")
        federation.sleep(5)
        for machine in (t1, c2):
            assert machine.http("GET", "/v1/agent/self", token=secret).status == 403
        assert unhealthy(t1) == ["t1"]
    federation.until(t1.status)


@pytest.mark.ci
@starts_from(three_servers)
def test_stale_reads_go_on_while_the_quorum_is_lost(federation: Federation) -> None:
    *others, last = federation.of("dc1")
    last.put("/v1/kv/a", b"1")
    federation.sleep(1)
    for server in others:
        server.power_off()
    federation.sleep(60)
    assert last.get("/v1/kv/a?stale&raw") == 1
