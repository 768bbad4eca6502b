"""A client agent gives the same responses whether its servers are today's Consul or proconsul."""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any, NamedTuple

import dnslib
import pytest

from tests.current.roles_requests import DNS_NAMES, ENTRIES, READS, UNKNOWN, WRITES, Step
from tests.current.roles_support import PROGRAMS, Datacenter, datacenter
from tests.interop.acl_support import MASTER, acl_ready, call, call_json, plain
from tests.interop.agent_support import AgentProcess, current, until, version_of
from tests.support.trees import differences

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.given("CONSUL")]

VARIABLE = re.compile(
    r".*(Index|Time|At|Hash|PEM|Cert|KeyID|RootID)|SerialNumber|Valid.*|Not(Before|After)|StableSince|LastTerm|Version"
)
"""The fields that differ between any two datacenters."""
KNOWN = (
    # Consul 1.8 needs an ID and an action in each intention, and expects these statuses.
    r"intentions.*\.(id|action): only ours",
    r"connect/authorize \.body\.reason",
    rf"DELETE acl/\w+/{UNKNOWN} .(body|status: ours 200, theirs 404)",
    r"health/ingress/web .(body: only ours|status: ours 200, theirs 403)",
    rf"(acl/token/{UNKNOWN}|exact\?source=c.*) .status: ours 404, theirs 403",
    r"operator/keyring .status: ours 500, theirs 403",
    # Only names and labels differ.
    r"roots\[0\]\.name|expandedpolicies\[1\]\.(id|name|description)|destination\.partition: only theirs",
    r"autopilot/state .*\.meta: only theirs|resolvedbyagent",
    # Consul also draws the neighbors that follow from discovery chains.
    r"service-topology.*\.(up|down)streams: ",
    # An intention that was written by name has an ID, too (docs/design/envoy.md).
    r"config/service-intentions .*\.legacyid: only ours",
    # Consul loses the node's fields when it merges, and changes the stored entry when it resolves it.
    r"merge-central-config .*\.(nodemeta|address|datacenter): only ours",
    r"upstreamconfig\.defaults\.meshgateway: only theirs",
)
"""Patterns of the accepted differences."""


class Pair(NamedTuple):
    """Two datacenters that got the same writes through their client of one program."""

    ours: Datacenter
    theirs: Datacenter
    program: str
    write_differences: list[str]

    @property
    def clients(self) -> list[AgentProcess]:
        return [site.clients[self.program] for site in (self.ours, self.theirs)]


def comparable(tree: Any) -> Any:
    """Removes variable fields, and zero values, which Go does not tell from missing ones."""
    if isinstance(tree, dict):
        kept = (key for key in tree if key == "CustomizationHash" or not VARIABLE.fullmatch(key))
        return {
            key.replace("_", "").lower(): value for key in kept if (value := comparable(tree[key]))
        }
    if isinstance(tree, list):
        return list(map(comparable, tree))
    return tree


def respond(agent: AgentProcess, step: Step, token: str) -> dict[str, Any]:
    """Of an error, only the status counts."""
    method, path, body = step
    status, _, text = call(agent, method, f"/v1/{path}", body, token)
    if status != 200 or not text:
        return {"status": status}
    text = re.sub(
        r"127\.40\.\d+\.\d+|24\d(\.\d+){3}|(\w\w:){19}\w\w",
        "X",
        json.dumps(comparable(json.loads(text))),
    )
    return {"status": status, "body": json.loads(plain(text)) or None}


def compare(agents: list[AgentProcess], steps: list[Step], token: str = MASTER) -> list[str]:
    found = []
    for step in steps:
        ours, theirs = (respond(agent, step, token) for agent in agents)
        found += differences(ours, theirs, f"{step[0]} {step[1]} ")
    return [line for line in found if not any(re.search(known, line) for known in KNOWN)]


@pytest.fixture(scope="module", params=PROGRAMS, ids=lambda program: f"client_{program}")
def pair(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Pair]:
    with ExitStack() as stack:
        theirs, ours = (
            stack.enter_context(datacenter(tmp_path_factory.mktemp(name), name))
            for name in PROGRAMS
        )
        for site in (ours, theirs):  # our servers allocate virtual IPs only once they are needed
            site.put("config", {"Kind": "service-defaults", "Name": "dial", "Mode": "transparent"})
        until(
            lambda: ours.server.get("/v1/discovery-chain/dial?token=" + MASTER)["Chain"][
                "AutoVirtualIPs"
            ]
        )
        found = Pair(ours, theirs, request.param, [])
        found.write_differences.extend(compare(found.clients, WRITES))
        until(
            lambda: all(
                call_json(agent, "GET", "/v1/catalog/service/own") for agent in found.clients
            )
        )
        yield found


def test_writes_have_the_same_outcome(pair: Pair) -> None:
    assert not pair.write_differences


@pytest.mark.parametrize("token", [MASTER, "", UNKNOWN], ids=["management", "limited", "unknown"])
def test_reads_have_the_same_result(pair: Pair, token: str) -> None:
    found = compare(pair.clients, READS, token)
    if version_of(current()) < (2, 0):  # It lacks this field.
        found = [line for line in found if not line.endswith(".autohostrewrite: only ours")]
    assert not found


def test_dns_has_the_same_answers(pair: Pair) -> None:
    def resolve(agent: AgentProcess, name: str, type_: str) -> tuple[int, list[str]]:
        question = dnslib.DNSRecord.question(f"{name}.consul", type_)
        response = dnslib.DNSRecord.parse(question.send(agent.address, 8600, timeout=30))
        return response.header.rcode, sorted(map(str, response.rr))

    ours, theirs = (
        {(name, type_): resolve(agent, name, type_) for name in DNS_NAMES for type_ in ("A", "SRV")}
        for agent in pair.clients
    )
    assert ours == theirs
    assert "10.0.0.1" in str(ours["db.service", "A"])


def test_a_query_for_a_peer_never_gets_local_rows(pair: Pair) -> None:
    paths = "health/service/db health/node/ext health/checks/db health/state/any catalog/service/db"
    paths += " catalog/nodes catalog/node/ext internal/ui/services internal/ui/node/ext"
    for path in paths.split():
        for query in ("peer=other", "peer=other&index=1&wait=10ms"):
            ours, theirs = (
                '"ext"' in call(agent, "GET", f"/v1/{path}?{query}")[2] for agent in pair.clients
            )
            assert theirs or not ours, path  # Consul's agent ignores the parameter for some paths


def test_a_server_forwards_to_a_leader_of_the_other_program(pair: Pair) -> None:
    site = pair.ours if pair.program == "consul" else pair.theirs
    follower = site.add_server(
        pair.program, "s2", bootstrap=False, retry_join=[site.server.address]
    )
    agents = [acl_ready(follower), site.clients[pair.program]]
    reads = [step for step in READS if not step[1].startswith(("agent/service", "operator/"))]
    until(lambda: not compare(agents, reads), interval_s=1)
    for entry in ENTRIES:
        assert call_json(follower, "PUT", "/v1/config", entry | {"Meta": {"through": "s2"}})
