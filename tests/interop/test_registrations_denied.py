"""Clients whose tokens may not register everything: a real one and ours do and say the same.

The server is a real one, and denies by default. The agent's token speaks for the node, the default
one for what is registered without a token, a registration's own for itself.
"""

import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.interop.agent_support import (
    OURS,
    THEIRS,
    AgentProcess,
    Agents,
    agreed,
    needs_consul,
    until,
)

pytestmark = [*needs_consul, pytest.mark.ci]
MASTER = "7f9b1d2e-0000-4000-8000-000000000001"
AGENT = "7f9b1d2e-0000-4000-8000-000000000002"
USER = "7f9b1d2e-0000-4000-8000-000000000003"
OWN = "7f9b1d2e-0000-4000-8000-000000000004"
RULES = {
    AGENT: 'node_prefix "" { policy = "write" } service_prefix "" { policy = "read" }',
    USER: 'service "web" { policy = "write" } node_prefix "" { policy = "write" }',
    OWN: 'service "db" { policy = "write" }',
}
CHANGES = ("warning", "passing") * 4
SERVICES = [
    {"name": "web", "check": {"ttl": "1h"}},
    {"name": "db", "token": OWN, "check": {"ttl": "1h"}},
    {"name": "denied", "check": {"ttl": "1h"}},
]


@pytest.fixture(scope="module")
def agents(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[AgentProcess, AgentProcess, AgentProcess]]:
    made = Agents(tmp_path_factory.mktemp("denied"))
    acl: dict[str, Any] = {"enabled": True, "default_policy": "deny"}
    try:
        tokens = {"master": MASTER, "agent": MASTER}
        server = made.server(THEIRS, "srv", acl={**acl, "tokens": tokens})
        until(partial(_master, server, "/v1/acl/token/self"))
        for secret, rules in RULES.items():
            name = secret[-1]
            _put(server, "/v1/acl/policy", {"Name": name, "Rules": rules})
            _put(server, "/v1/acl/token", {"SecretID": secret, "Policies": [{"Name": name}]})
        clients = [
            made.client(program, name, server, services=SERVICES,
                        acl={**acl, "tokens": {"agent": AGENT, "default": USER}})
            for program, name in ((THEIRS, "real"), (OURS, "mine"))
        ]  # fmt: skip
        for client in clients:
            until(partial(_master, server, f"/v1/catalog/node/{client.name}"))
        yield server, clients[0], clients[1]
    finally:
        made.close()


def _master(agent: AgentProcess, target: str) -> Any:
    return agent.get(f"{target}{'&' if '?' in target else '?'}token={MASTER}")


def _put(agent: AgentProcess, target: str, body: Any = None) -> tuple[int, bytes]:
    status, _, response = agent.request("PUT", f"{target}?token={MASTER}", body)
    return status, response


def _services(server: AgentProcess, node: str) -> dict[str, Any]:
    return dict(_master(server, f"/v1/catalog/node/{node}")["Services"])


def _blocked(client: AgentProcess) -> set[str]:
    """What the log says of ACLs, without ids of tokens that later versions add."""
    lines = re.findall(r"((?:Service|Check) (?:de)?registration|Deregistration) blocked by ACLs: (\S+)",
                       client.log())  # fmt: skip
    return {what for _, what in lines}


def test_permitted_registrations_succeed(
    agents: tuple[AgentProcess, AgentProcess, AgentProcess],
) -> None:
    server, *clients = agents
    for client in clients:
        until(partial(_has_settled, server, client))
    agreed(_blocked, clients)
    # What is blocked is not sent again with every other change, only when everything is compared.
    for client in clients:
        before = client.log().count("blocked by ACLs")
        for status in CHANGES:
            target = f"/v1/agent/check/{status.removesuffix('ing')}/service:web"
            assert _put(client, target)[0] == 200
            until(partial(_has_status, server, client, status))
        assert client.log().count("blocked by ACLs") - before < len(CHANGES) / 2, client.name


def _has_settled(server: AgentProcess, client: AgentProcess) -> bool:
    """Whether it sent what it may, and was refused the rest."""
    sent = set(_services(server, client.name)) == {"web", "db"}
    checks = _master(server, f"/v1/health/node/{client.name}")
    assert {c["CheckID"] for c in checks} == {"serfHealth", "service:web", "service:db"}
    return sent and "service=denied" in _blocked(client)


def _has_status(server: AgentProcess, client: AgentProcess, status: str) -> bool:
    checks = _master(server, f"/v1/health/node/{client.name}")
    return {c["CheckID"]: c["Status"] for c in checks}.get("service:web") == status


def test_each_is_deregistered_with_its_token(
    agents: tuple[AgentProcess, AgentProcess, AgentProcess],
) -> None:
    server, *clients = agents
    for client in clients:
        for name in ("web", "db", "denied"):
            assert _put(client, f"/v1/agent/service/deregister/{name}")[0] == 200
    # Permission to write the service is enough, on any node.
    until(lambda: [_services(server, client.name) for client in clients] == [{}, {}])


def test_the_status_of_a_service_stays_true_after_its_token_was_deleted(tmp_path: Path) -> None:
    made = Agents(tmp_path)
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"master": MASTER}}
    try:
        server = made.server(OURS, "srv", acl=acl)
        until(partial(_master, server, "/v1/acl/token/self"))
        node = {"NodeIdentities": [{"NodeName": "srv", "Datacenter": "dc1"}]}
        web = {"ServiceIdentities": [{"ServiceName": "web"}], "AccessorID": USER}
        assert _put(server, "/v1/acl/token", node | {"SecretID": AGENT})[0] == 200
        assert _put(server, "/v1/acl/token", web | {"SecretID": OWN})[0] == 200
        _put(server, "/v1/agent/token/agent", {"Token": AGENT})
        service = {"Name": "web", "Tags": ["a"], "Check": {"TTL": "1h", "Status": "passing"}}
        server.request("PUT", f"/v1/agent/service/register?token={OWN}", service)
        until(partial(_has_status, server, server, "passing"))
        assert server.request("DELETE", f"/v1/acl/token/{USER}?token={MASTER}")[0] == 200
        for status in ("critical", "passing"):
            _put(server, "/v1/agent/check/update/service:web", {"Status": status})
            until(partial(_has_status, server, server, status))

        (check,) = _master(server, "/v1/health/checks/web")
        for token, change, code in (
            (AGENT, {"Output": "x"}, 200),
            (AGENT, {"Notes": "x"}, 403),
            (AGENT, {"CheckID": "x"}, 403),
            ("", {"Output": "x"}, 403),
        ):
            body = {"Node": "srv", "SkipNodeUpdate": True, "Check": check | change}
            assert server.request("PUT", f"/v1/catalog/register?token={token}", body)[0] == code

        for subject in ("maintenance", "service/maintenance/web"):  # with the caller's token
            server.put(f"/v1/agent/{subject}?enable=true&token={MASTER}")
        until(lambda: len(_master(server, "/v1/health/state/critical")) == 2)
    finally:
        made.close()
