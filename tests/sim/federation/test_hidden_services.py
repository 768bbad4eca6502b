"""No view of the findings names a service, a proxy or a route that its reader may not read."""

import json

from tests.sim.federation.layouts import starts_from
from tests.sim.federation.test_site_findings import token_with
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

OPERATOR = 'operator = "read"\n'
SERVICES = 'service_prefix "" { policy = "read" }'
PATHS = (
    "/v1/internal/federation/findings",
    "/v1/internal/federation/findings?follow",
    "/v1/internal/federation/history",
    "/v1/internal/federation/matrix",
)


def add_proxy_without_token(machine: Machine, service: str) -> None:
    created = machine.put(
        "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": service}], "Local": True}
    )
    proxy = {"Kind": "connect-proxy", "Name": f"{service}-sidecar-proxy", "Port": 21000}
    proxy["Proxy"] = {"DestinationServiceName": service}
    assert (
        machine.http("PUT", "/v1/agent/service/register", proxy, token=created["SecretID"]).status
        == 200
    )
    machine.federation.sleep(2)
    machine.run(f"acl token delete -id {created['AccessorID']}")


def faults_that_name_services(federation: Federation) -> None:
    """A proxy in the hub and one in a branch have lost their tokens, and a route lacks its gateway."""
    (s1,) = federation.add_datacenter("dc1", s1="server,gateway")
    (t1,) = federation.add_branch("dc2", t1="server,gateway")
    add_proxy_without_token(s1, "payroll")
    add_proxy_without_token(t1, "till")
    s1.put(
        "/v1/config",
        {
            "Kind": "api-gateway",
            "Name": "portal",
            "Listeners": [{"Name": "tcp", "Port": 9443, "Protocol": "tcp"}],
        },
    )
    route = {"Kind": "tcp-route", "Name": "ledger", "Services": [{"Name": "ledger"}]}
    s1.put("/v1/config", route | {"Parents": [{"Name": "gone"}]})
    federation.sleep(60)


def views(server: Machine, token: str) -> dict[str, str]:
    responses = {path: server.get(path, token) for path in PATHS}
    history = responses["/v1/internal/federation/history"]
    history["Changes"] = [  # A change may name a config entry that the token can read anyway.
        row
        for row in history["Changes"]
        if not row["Name"]
        or server.http("GET", f"/v1/config/{row['Kind']}/{row['Name']}", token=token).status != 200
    ]
    shown = {path: json.dumps(response) for path, response in responses.items()}
    shown["status"] = server.try_run("federation status -format json", token=token).output
    return shown


@starts_from(faults_that_name_services)
def test_an_operator_sees_the_causes_and_the_machines_but_no_service(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    for view, text in views(s1, token_with(s1, "operator", OPERATOR)).items():
        assert "proxy-token" in text, view
        assert [name for name in ("payroll", "till", "portal", "ledger") if name in text] == [], (
            view
        )


@starts_from(faults_that_name_services)
def test_a_token_that_reads_all_services_sees_them_where_it_is_valid(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    for view, text in views(s1, token_with(s1, "global", OPERATOR + SERVICES)).items():
        assert ("payroll" in text, "till" in text) == (True, True), view
        assert "ledger" in text or "matrix" in view, view
    local = token_with(s1, "local", OPERATOR + SERVICES, is_local=True)
    for view, text in views(s1, local).items():
        assert ("payroll" in text, "till" in text) == (True, False), view


@starts_from(faults_that_name_services)
def test_the_remedy_for_the_proxies_of_a_branch_has_no_placeholder(federation: Federation) -> None:
    text = " ".join(federation["s1"].try_run("federation status dc2").output.split())
    assert "'till-sidecar-proxy'" in text
    assert "on dc2/t1, give those proxies new tokens" in text
