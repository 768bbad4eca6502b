"""Templated policies beside Consul 2.0. With `PROCONSUL_RECORD=1`, this rewrites the two recordings."""

import json
import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from proconsul.domain.acl.templates import TEMPLATES
from proconsul.domain.log.messages import MessageType
from proconsul.state.restore import split_records
from tests.current.test_current_ports import PORTS
from tests.golden.kept.test_consul_2_rows import PREVIEWS, ROWS
from tests.interop.acl_support import MASTER, acl_ready, acls, call, call_json
from tests.interop.agent_support import (
    KEEP_DEAD,
    OURS,
    STEADY,
    AgentProcess,
    Agents,
    current,
    until,
    version_of,
)
from tests.interop.quorum_support import leader_of
from tests.support.kept_records import state_in

pytestmark = [
    pytest.mark.peer,
    pytest.mark.timeout(400),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]

LINKS = [
    {"TemplateName": "builtin/dns"},
    {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "web"}},
]
COMMON: dict[str, Any] = {
    "performance": STEADY,
    "autopilot": {**KEEP_DEAD, "server_stabilization_time": "1s", "last_contact_threshold": "2s"},
    **acls(),
}
SNAPSHOT = f"/v1/snapshot?token={MASTER}"
CHECKS = [
    {"Resource": "query", "Segment": "any", "Access": "read"},
    {"Resource": "service", "Segment": "web", "Access": "write"},
    {"Resource": "service", "Segment": "db", "Access": "write"},
]


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    if version_of(current()) < (2, 0):
        pytest.skip("this Consul has no templated policies")
    with closing(Agents(tmp_path)) as agents:
        yield agents


def new_secrets(agent: AgentProcess, name: str) -> list[str]:
    """Creates a token with the templates, and one that has them from a role."""
    call_json(agent, "PUT", "/v1/acl/role", {"Name": name, "TemplatedPolicies": LINKS})
    bodies = [{"TemplatedPolicies": LINKS}, {"Roles": [{"Name": name}]}]
    return [call_json(agent, "PUT", "/v1/acl/token", body)["SecretID"] for body in bodies]


def assert_granted(agent: AgentProcess, secrets: list[str]) -> None:
    def allowed(secret: str) -> list[bool]:
        rows = call_json(agent, "POST", "/v1/internal/acl/authorize", CHECKS, secret)
        return [row["Allow"] for row in rows]

    until(lambda: all(allowed(secret) == [True, True, False] for secret in secrets))


def assert_replicated(agents: Agents, primary: AgentProcess, secrets: list[str]) -> None:
    config = {"datacenter": "dc2", "retry_join_wan": [primary.address], **acls(secondary=True)}
    secondary = acl_ready(agents.server(current(), "secondary", **config))
    for path in ("/v1/acl/roles", "/v1/acl/tokens"):
        count = len(call_json(primary, "GET", path))
        until(lambda p=path, n=count: len(call_json(secondary, "GET", p)) == n)
    assert_granted(secondary, secrets)
    assert "panic" not in secondary.log()


def test_the_rules_are_consuls_and_its_snapshot_restores_whole(agents: Agents) -> None:
    theirs = acl_ready(agents.server(current(), "theirs", **COMMON))
    ours = acl_ready(agents.server(OURS, "ours", **COMMON))
    assert call_json(theirs, "GET", "/v1/acl/templated-policies").keys() == TEMPLATES.keys()
    previews = {}
    for name, template in TEMPLATES.items():
        path = f"/v1/acl/templated-policy/preview/{name}"
        body = {"Name": "web"} if template.schema else {}
        previews[name] = call_json(theirs, "POST", path, body)["Rules"]
        assert call_json(ours, "POST", path, body)["Rules"].split() == previews[name].split(), name
    secrets = new_secrets(theirs, "stored")
    call_json(theirs, "PUT", "/v1/agent/service/register", {"Name": "web", "Ports": PORTS})
    until(lambda: call_json(theirs, "GET", "/v1/catalog/service/web"))
    archive = theirs.request("GET", SNAPSHOT)[2]
    if os.environ.get("PROCONSUL_RECORD"):
        PREVIEWS.write_text(json.dumps(previews, indent=1) + "\n")
        ROWS.write_bytes(_small_state(archive))
    status, _, text = ours.request("PUT", SNAPSHOT, archive)
    assert status == 200, text
    assert_granted(ours, secrets)
    saved = state_in(ours.request("GET", SNAPSHOT)[2])[1]
    assert saved.count(b"TemplateID") == state_in(archive)[1].count(b"TemplateID") == 4
    assert_replicated(agents, ours, secrets)  # Consul had stored nil for the variables.


def _small_state(archive: bytes) -> bytes:
    """Returns a snapshot with only the rows that have templates or several ports."""
    header, *records = (row for rows in split_records([state_in(archive)[1]]) for row in rows)
    wanted = (row for row in records if b"TemplateID" in row or b"\xa5Ports\x92" in row)
    nodes = (row for row in records if row[0] == MessageType.REGISTER)
    return b"".join((header, next(nodes), *wanted))


def test_either_leader_creates_them_and_consuls_secondary_copies_them(agents: Agents) -> None:
    ours = acl_ready(agents.server(OURS, "s1", **COMMON))
    secrets = new_secrets(ours, "alone")
    theirs = agents.client(current(), "s2", ours, server=True, **COMMON)
    until(lambda: _voters(ours) == 2)
    secrets += new_secrets(ours, "beside")
    call_json(ours, "POST", "/v1/operator/raft/transfer-leader")
    until(lambda: leader_of([ours, theirs]) is theirs)
    secrets += new_secrets(ours, "forwarded")
    for server in (ours, theirs):
        assert_granted(server, secrets)
    assert call(ours, "PUT", "/v1/agent/leave")[0] == 200
    ours.wait_exit()
    assert_replicated(agents, theirs, secrets)


def _voters(server: AgentProcess) -> int:
    rows = call_json(server, "GET", "/v1/operator/raft/configuration")["Servers"]
    return sum(row["Voter"] for row in rows)
