"""Consul and we read, refuse and show the entries of API gateways alike. Its gateways serve ours."""

import json
import re
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from copy import deepcopy
from functools import partial
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import pytest

from proconsul.domain.codec.json_view import json_view
from proconsul.domain.mesh.config_entries.forms import from_map
from tests.interop.agent_support import (
    OURS,
    AgentProcess,
    Agents,
    current,
    ready,
    until,
    version_of,
)
from tests.interop.envoy_support import envoy_binary
from tests.support.edge_samples import (
    GATEWAY,
    HTTP_ROUTE,
    JWT,
    TCP_ROUTE,
    inline_certificate,
    mutations,
)

pytestmark = [
    pytest.mark.peer,
    pytest.mark.nightly,
    pytest.mark.timeout(300),
    pytest.mark.given("CONSUL"),
]

BY_THE_SPECIFICATION = {".Hostnames[0]='*.b'"}
WEIGHTS = [f".Rules[0].Services[{at}].Weight" for at in (0, 1)]
LATER_FIELDS = {
    "TLS": {"Enabled": False}, "ResponseFilters": {"Headers": None},
    **dict.fromkeys(("JWT", "RetryFilter", "TimeoutFilter", "ExtAuthz", "ExtProc")),
}  # fmt: skip
"""Consul 2.0.4 shows these even if they are not set."""
LATER_WORDING = {
    "'tcp', or 'http'": "'tcp', 'http', 'http2', or 'grpc'",
    "'file-system-certificate' or 'inline-certificate'": "'inline-certificate' or 'file-system-certificate'",
}
"""Consul's lists of alternatives, and ours."""
OWN_WORDING = re.compile(
    r"TLS\.(M..Version|CipherSuites)|Hostnames\[0\]='\*'|(?i:xxx)|\]\.Name='a\\nb'"
)


def without_state(entry: dict[str, Any]) -> dict[str, Any]:
    return entry | dict.fromkeys(("Status", "Hash", "CreateIndex", "ModifyIndex"))


def without_unset(value: Any) -> Any:
    if isinstance(value, list):
        return list(map(without_unset, value))
    if not isinstance(value, dict):
        return value
    kept = (field for field in value.items() if field not in LATER_FIELDS.items())
    return {key: without_unset(item) for key, item in kept}


def difference(consul: AgentProcess, change: str, body: dict[str, Any]) -> object:
    """Returns both results if they differ. We may refuse more, and add a remedy to a message."""
    ours = from_map(body).normalize()
    problem = next(ours.problems(), None)
    status, _, response = consul.request("PUT", "/v1/config", body)
    message = response.decode()
    for wording in LATER_WORDING.items():
        message = message.replace(*wording)
    if status != 200:
        is_same = problem and (problem.startswith(message.strip()) or OWN_WORDING.search(change))
        return None if is_same else (problem, message)
    if problem:
        return None
    theirs = without_unset(without_state(consul.get(f"/v1/config/{ours.kind}/{ours.name}")))
    shown = without_state(json_view(ours))
    return None if shown == theirs else (shown, theirs)


def test_each_mutation_of_an_entry_has_the_same_result(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        consul = ready(agents.server(current(), "s1"))
        # An omitted weight is 1 here and in Consul 1.16, and 0 in 2.0.4.
        route = deepcopy(HTTP_ROUTE)
        route["Rules"][0]["Services"][1]["Weight"] = 1
        differences = {
            change: found
            for entry in (GATEWAY, route, TCP_ROUTE, inline_certificate())
            for change, body in ((entry["Kind"], entry), *mutations(entry))
            if (found := difference(consul, change, body))
        }
    # Consul 1.16 makes 1 of the weight 0. Consul 2.0.4 makes 0 of a missing one.
    weight = "null" if version_of(current()) >= (2, 0) else "0"
    expected = BY_THE_SPECIFICATION | {f"{path}={weight}" for path in WEIGHTS}
    assert differences.keys() == expected, json.dumps(differences, indent=1)


def status_at(gateway: AgentProcess, certificate: str) -> int | None:
    """Returns the status of a request, or None if the port is closed. It verifies the certificate."""
    context = ssl.create_default_context(cadata=certificate)
    context.check_hostname = False
    with closing(HTTPSConnection(gateway.address, 8443, timeout=10, context=context)) as connection:
        try:
            connection.request("GET", "/", headers={"Host": "shop.a.test"})
        except ConnectionRefusedError:
            return None
        return connection.getresponse().status


@pytest.mark.parametrize("role", ["client", "secondary"])
def test_consuls_gateway_serves_our_entries_except_while_they_need_a_jwt(
    tmp_path: Path, role: str
) -> None:
    certificate = inline_certificate()
    rule = {"Services": [{"Name": "web"}]}
    keys = {"Remote": {"URI": "http://127.0.0.1/"}}
    common: dict[str, Any] = {
        "connect": {"enabled": True},
        "primary_datacenter": "dc1",
        "ports": {"grpc": 8502},
    }
    with closing(Agents(tmp_path)) as agents:
        server = ready(agents.server(OURS, "s1", **common))
        if role == "client":
            consul = agents.client(current(), "c1", server, **common)
        else:
            consul = agents.server(
                current(), "s2", datacenter="dc2", retry_join_wan=[server.address], **common
            )
        for entry in (
            {"Kind": "service-defaults", "Name": "web", "Protocol": "http"},
            {"Kind": "jwt-provider", "Name": "login", "JSONWebKeySet": keys},
            certificate,
            GATEWAY,
        ):
            server.put("/v1/config", entry)
        status = partial(status_at, ready(consul), certificate["Certificate"])
        # Consul loses the discovery chain of a route that is bound again, so the gateway is registered anew.
        for round_ in range(2):
            server.put("/v1/config", HTTP_ROUTE | {"Rules": [rule]})
            with running_gateway(consul):
                until(lambda: status() == 503)
                copied = consul.get("/v1/config/api-gateway/edge")
                server.put("/v1/config", {"Kind": "service-defaults", "Name": f"other{round_}"})
                until(partial(consul.get, f"/v1/config/service-defaults/other{round_}"))
                assert consul.get("/v1/config/api-gateway/edge") == copied
                server.put("/v1/config", HTTP_ROUTE | {"Rules": [rule | {"Filters": {"JWT": JWT}}]})
                until(lambda: status() is None)


@contextmanager
def running_gateway(consul: AgentProcess) -> Iterator[None]:
    host = consul.address
    consul.put(
        "/v1/agent/service/register", {"Kind": "api-gateway", "Name": "edge", "Address": host}
    )
    flags = f"-http-addr={host}:8500 -grpc-addr={host}:8502 -admin-bind={host}:19000 -proxy-id=edge"
    argv = [*consul.command, "connect", "envoy", "-bootstrap", *flags.split()]
    bootstrap = subprocess.check_output(argv, text=True)
    flags = "--disable-hot-restart --concurrency 1 --drain-time-s 1 -l error"
    with subprocess.Popen([envoy_binary(), *flags.split(), "--config-yaml", bootstrap]) as envoy:
        try:
            yield
        finally:
            envoy.kill()
    consul.put("/v1/agent/service/deregister/edge")
