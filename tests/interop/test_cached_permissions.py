"""Agents serve cached responses, leaf certificates and their keys only to valid tokens."""

from collections.abc import Iterator

import pytest

from tests.interop.acl_support import MASTER, acl_ready, acls, call, call_json
from tests.interop.agent_support import OURS, AgentProcess, Agents, until

pytestmark = pytest.mark.ci

TARGETS = ("/v1/health/service/web?cached", "/v1/agent/connect/ca/leaf/web")
WEB = 'service "web" { policy = "write" } node_prefix "" { policy = "read" }'


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[AgentProcess, AgentProcess]]:
    """A server and a client, which remembers tokens for 100 ms."""
    agents = Agents(tmp_path_factory.mktemp("cached-rights"))
    config = acls(agent=MASTER)
    config["acl"] |= {"token_ttl": "100ms", "policy_ttl": "100ms", "role_ttl": "100ms"}
    config["connect"] = {"enabled": True}
    try:
        server = acl_ready(agents.server(OURS, "s1", **config))
        yield server, acl_ready(agents.client(OURS, "c1", server, **config))
    finally:
        agents.close()


@pytest.mark.parametrize("at", [0, 1], ids=["server", "client"])
def test_a_token_that_was_deleted_or_lost_its_permissions_gets_nothing(
    pair: tuple[AgentProcess, AgentProcess], at: int
) -> None:
    server = pair[0]
    agent = pair[at]
    name = f"web{at}"
    policy = call_json(server, "PUT", "/v1/acl/policy", {"Name": name, "Rules": WEB})
    tokens = [
        call_json(server, "PUT", "/v1/acl/token", {"Policies": [{"Name": name}]}) for _ in range(2)
    ]

    def statuses(token: int) -> list[int]:
        return [call(agent, "GET", path, None, tokens[token]["SecretID"])[0] for path in TARGETS]

    until(lambda: statuses(0) == statuses(1) == [200, 200])
    call_json(server, "DELETE", f"/v1/acl/token/{tokens[0]['AccessorID']}")
    until(lambda: statuses(0) == [403, 403])
    assert statuses(1) == [200, 200]
    call_json(server, "PUT", f"/v1/acl/policy/{policy['ID']}", {"Name": name, "Rules": ""})
    until(lambda: statuses(1) == [200, 403])
    hidden = call_json(agent, "GET", TARGETS[0], token=tokens[1]["SecretID"])
    assert hidden == []
