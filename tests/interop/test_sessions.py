"""Sessions beside real Consul: the same responses, and one quorum of both in which they live on."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.interop.agent_support import (
    KEEP_DEAD,
    OURS,
    THEIRS,
    AgentProcess,
    Agents,
    both_alone,
    needs_consul,
    ready,
    until,
)
from tests.interop.quorum_support import pass_leadership

pytestmark = [*needs_consul, pytest.mark.ci]

BODIES = (
    "", "{}", '{"Name":"n","TTL":"300s","Behavior":"delete","LockDelay":"5s"}', '{"LockDelay":7}',
    '{"LockDelay":0}', '{"LockDelay":5000000000}', '{"Checks":[]}', '{"NodeChecks":[]}',
    '{"Checks":null}', '{"Checks":["none"]}', '{"NodeChecks":["serfHealth"],"Checks":["serfHealth"]}',
    '{"Node":"none"}', '{"TTL":"1s"}', '{"TTL":"x"}', '{"TTL":"25h"}', '{"Behavior":"x"}', "{",
    '{"Unknown":1}', '{"Name":1}', '{"Node":""}', '{"TTL":"0s"}', "[]", '{"name":"lower"}',
)  # fmt: skip
REQUESTS = (
    ("GET", "/v1/session/list"), ("GET", "/v1/session/list?pretty"), ("GET", "/v1/session/node/vm"),
    ("GET", "/v1/session/node/none"), ("GET", "/v1/session/node/"), ("GET", "/v1/session/info/"),
    ("GET", "/v1/session/info/none"), ("PUT", "/v1/session/renew/none"),
    ("PUT", "/v1/session/renew/"), ("PUT", "/v1/session/destroy/none"),
    ("PUT", "/v1/session/destroy/"), ("GET", "/v1/session/create"), ("PUT", "/v1/session/list"),
    ("PUT", "/v1/kv/k?acquire=none"), ("PUT", "/v1/kv/k?release=none"),
    ("PUT", "/v1/kv/k?acquire=a&release=b"),
)  # fmt: skip


@pytest.fixture(scope="module")
def both(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[AgentProcess, AgentProcess]]:
    with both_alone(tmp_path_factory.mktemp("sessions")) as pair:
        yield pair


def send(agent: AgentProcess, method: str, target: str, body: str = "") -> tuple[int, str, str]:
    status, headers, response = agent.request(method, target, body)
    text = re.sub(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f-]{22}", "ID", response.decode())
    text = re.sub(r'("\w*Index"):( ?)[0-9]+', r"\1:\2N", text)
    return status, headers.get("Content-Type", ""), text


def test_the_same_responses(both: tuple[AgentProcess, AgentProcess]) -> None:
    for body in BODIES:
        created = [send(agent, "PUT", "/v1/session/create", body) for agent in both]
        if created[1][0] == 400:  # the texts of Go's decoder have more of Go in them than we copy
            created = [(c[0], c[1], c[2].partition(":")[0]) for c in created]
        assert created[0] == created[1], body
        shown = [sorted(a.get("/v1/session/list"), key=lambda s: s["CreateIndex"]) for a in both]
        for rows in shown:
            for row in rows:
                row.update(ID="", CreateIndex=0, ModifyIndex=0)
        assert shown[0] == shown[1], body
    for agent in both:
        for row in agent.get("/v1/session/list"):
            agent.put(f"/v1/session/destroy/{row['ID']}")
        agent.put("/v1/session/create", {"Name": "only"})
    for method, target in REQUESTS:
        ours, theirs = (send(agent, method, target) for agent in both)
        assert ours == theirs, (method, target)
    for agent in both:
        (only,) = agent.get("/v1/session/list")
        assert agent.put(f"/v1/kv/k?acquire={only['ID']}", "x") is True
        assert agent.put(f"/v1/session/renew/{only['ID']}")[0]["Name"] == "only"
    assert send(both[0], "GET", "/v1/kv/k") == send(both[1], "GET", "/v1/kv/k")


def create(agent: AgentProcess, **fields: Any) -> str:
    """Creates a session as soon as the leader has written the node's check."""
    return str(until(lambda: agent.put("/v1/session/create", fields))["ID"])


def session(agent: AgentProcess, session_id: str) -> Any:
    return agent.get(f"/v1/session/info/{session_id}")


def test_sessions_live_on_when_either_program_takes_over(tmp_path: Path) -> None:
    agents = Agents(tmp_path)
    try:
        common: dict[str, Any] = {
            "bootstrap_expect": 3,
            "session_ttl_min": "1s",
            "autopilot": KEEP_DEAD,
        }
        first = agents.server(THEIRS, "t1", **common)
        theirs = [first, agents.server(THEIRS, "t2", retry_join=[first.address], **common)]
        ours = agents.server(OURS, "o1", retry_join=[first.address], **common)
        everyone = [*theirs, ours]
        for agent in everyone:
            ready(agent)
        kept = create(theirs[0], Name="kept", TTL="1h")
        by_ours = create(ours, Name="by-ours", TTL="1h", Behavior="delete")
        short = create(theirs[1], Name="short", TTL="4s", LockDelay="1s")
        assert ours.put(f"/v1/kv/lock/kept?acquire={kept}", "1") is True
        assert theirs[0].put(f"/v1/kv/lock/ours?acquire={by_ours}", "1") is True
        assert ours.put(f"/v1/kv/lock/short?acquire={short}", "1") is True
        pass_leadership(everyone, to_ours=True)
        # What has no end stays, what has one ends by our clock, and its lock is free.
        until(lambda: not session(theirs[0], short))
        for agent in everyone:
            until(lambda agent=agent: session(agent, kept)[0]["Name"] == "kept")
            assert session(agent, by_ours)[0]["Name"] == "by-ours"
        held = json.loads(theirs[0].request("GET", "/v1/kv/lock/kept")[2])[0]
        assert held["Session"] == kept
        assert theirs[0].put(f"/v1/session/renew/{kept}")[0]["ID"] == kept
        free = create(theirs[1], Name="free")
        until(lambda: theirs[1].put(f"/v1/kv/lock/short?acquire={free}", "2") is True)
        theirs[0].put(f"/v1/session/destroy/{by_ours}")
        until(lambda: theirs[1].request("GET", "/v1/kv/lock/ours")[0] == 404)
    finally:
        agents.close()
