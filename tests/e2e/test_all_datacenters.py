"""The reports about all datacenters agree with what happens. Client agents are asked for them."""

from collections.abc import Callable
from typing import Any

import pytest

from proconsul.dev.mesh import WAIT_TIMEOUT_S, Mesh, upstream
from proconsul.dev.waiting import Missing, until
from proconsul.testing.worlds import AclSpec, Api, Worlds, world_spec
from tests.e2e.e2e_support import command, settles

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]


def _shows(agent: Api, path: str, view: Callable[[Any], object], expected: object) -> Any:
    def check() -> Any:
        report = agent.get(f"/v1/internal/{path}")
        if view(report) != expected:
            raise Missing(f"{view(report)} in {report}")
        return report

    return until(check, f"{path} shows {expected}", WAIT_TIMEOUT_S, 0.2)


def _columns(table: str, *names: str) -> Callable[[Any], object]:
    return lambda report: [tuple(row[name] for name in names) for row in report[table]]


def _signers(report: Any) -> set[tuple[str, str | None]]:
    kinds = {row["ID"]: row["Kind"] for row in report["Certificates"]}
    return {(row["Kind"], kinds.get(row["SignedBy"])) for row in report["Certificates"]}


def test_the_loss_of_the_primary_has_the_predicted_effects(worlds: Worlds) -> None:
    acl = AclSpec()
    with worlds(world_spec(2, acl=acl)) as world:
        mesh = Mesh(world)
        there = world.host("dc1-g1")
        here = world.host("dc2-g1")
        agent = world.api(here, WAIT_TIMEOUT_S)
        mesh.intention("web", "*", "allow")
        mesh.configure("service-resolver", "api", Failover={"*": {"Datacenters": ["dc2"]}})
        mesh.primary.put("/v1/acl/token", {"ExpirationTTL": "1h"})
        mesh.service(there, "api", instance="remote")
        mesh.service(there, "db")
        mesh.service(here, "api", instance="local")
        web = mesh.service(here, "web", *(upstream(name, "dc1", "local") for name in ("api", "db")))
        query = {"Name": "any-db", "Service": {"Service": "db", "Failover": {"NearestN": 1}}}
        agent.post("/v1/query", query)
        web.reaches("api", "remote")
        web.reaches("db", "db")

        calls = _columns("Calls", "Source", "Destination")
        _shows(agent, "federation/calls?service=db", calls, [("web", "db")])
        states = _columns("Datacenters", "Status")
        _shows(agent, "federation/services", states, [("ok",), ("ok",)])
        signers = {
            ("agent-ca", None), ("server", "agent-ca"), ("client", "agent-ca"), ("token", None),
            ("mesh-root", None), ("mesh-intermediate", "mesh-root"),
            ("leaf", "mesh-root"), ("leaf", "mesh-intermediate"),
        }  # fmt: skip
        _shows(agent, "certificates", _signers, signers)
        _permissions_are_those_of_the_token(
            agent, world.api(here, WAIT_TIMEOUT_S, mesh.token("web"))
        )
        _shows(world.api(here, token=""), "federation/services", _columns("Services"), [])

        routes = _columns("Routes", "Destination", "Outcome", "Callers")
        predicted = [
            ("any-db", "nowhere", []),
            ("db", "nowhere", ["web"]),
            ("api", "fails-over", ["web"]),
        ]
        _shows(agent, "federation/what-if?gateway=dc1/dc1-g1", routes, predicted)
        _shows(agent, "federation/what-if?datacenter=dc1", routes, predicted)

        @settles
        def the_command_predicts_an_outage() -> None:
            token = f"-token={acl.master}"
            status, text = command(world, here, "federation", "what-if", "dc1", token)
            assert (status, text.splitlines()[-1]) == (1, "There would be an outage.")

        world.kill_host(world.host("dc1-s1"))
        world.kill_host(there)
        web.reaches("api", "local")
        web.is_refused("db")
        _shows(agent, "federation/services", states, [("unreachable",), ("ok",)])

        @settles
        def the_query_finds_nothing() -> None:
            assert not agent.get("/v1/query/any-db/execute")["Nodes"]


def _permissions_are_those_of_the_token(manager: Api, web: Api) -> None:
    path = "/v1/internal/acl/rights"
    own = web.get(path, resource="service", name="web", access="write")
    assert own["Trial"]["Allow"]
    assert manager.get(path, accessor=own["AccessorID"])["Rules"] == own["Rules"]
    assert manager.get(path, resource="acl", access="write")["Trial"]["Allow"]
    for refused, rule in (
        (f"{path}?accessor={own['AccessorID']}", b'acl = "read"'),
        ("/v1/internal/certificates", b'operator = "read"'),
        ("/v1/internal/federation/what-if?datacenter=dc1", b'operator = "read"'),
    ):
        status, _, text = web.request("GET", refused)
        assert (status, text) == (403, b"Permission denied: the token needs " + rule)
