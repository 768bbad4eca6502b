"""Makes the same attempts to take over catalog entries against Consul and against us.

Consul's results are those in the table of advisories in docs/explanation/security-model.md.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.current.roles_support import command_of
from tests.interop.acl_support import MASTER, acl_ready, acls, call, call_json
from tests.interop.agent_support import ROOT, Agents, until, version_of
from tests.support.takeover_attempts import (
    NODE_CHECK,
    NODE_ID,
    SERVICE,
    SERVICE_CHECK,
    AttackedAgent,
    attempts,
)

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.given("CONSUL")]

PAGE = ROOT / "docs/explanation/security-model.md"


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    with closing(Agents(tmp_path)) as agents:
        yield agents


@pytest.mark.parametrize("program", ["proconsul", "consul"])
def test_attempts_through_a_client_agent(agents: Agents, program: str) -> None:
    command = command_of(program)
    server = acl_ready(agents.server(command, "s", connect={"enabled": True}, **acls()))
    identity = {"NodeIdentities": [{"NodeName": "c", "Datacenter": "dc1"}]}
    token = call_json(server, "PUT", "/v1/acl/token", identity)["SecretID"]
    acl = acls()["acl"] | {"tokens": {"agent": token}}
    client = agents.client(command, "c", server, acl=acl, connect={"enabled": True})
    until(lambda: call_json(client, "GET", "/v1/catalog/node/c")["Node"]["TaggedAddresses"])

    def send(method: str, path: str, body: Any, token: str) -> tuple[int, str]:
        status, _, text = call(client, method, path, body, token)
        return status, text

    agent = AttackedAgent(send, MASTER, client.name)
    fallen = Counter(attempt.target for attempt in attempts() if agent.falls_to(attempt))
    leaks_certificate = agent.gives_away_a_cached_certificate()
    if program == "proconsul":
        assert (fallen, leaks_certificate) == ({}, False)
        return
    print(f"Consul fell to {dict(fallen)}, and leaked a certificate: {leaks_certificate}")
    if version_of(command) == (1, 16, 4):
        assert leaks_certificate
        tried = Counter(attempt.target for attempt in attempts())
        for targets in ([NODE_ID], [SERVICE_CHECK, NODE_CHECK], [SERVICE]):
            succeeded, total = (sum(of[target] for target in targets) for of in (fallen, tried))
            assert f"| {succeeded} of {total} | 0 of {total} " in PAGE.read_text(encoding="utf-8")
