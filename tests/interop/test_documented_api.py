"""What docs/reference says of routes, config entries and metrics is true of real agents.

The cases are generated from the descriptions. Requests go through a client agent, and ACLs deny by default.
"""

import json
import re
import time
from collections.abc import Iterator
from contextlib import closing
from fnmatch import fnmatchcase
from functools import partial
from urllib.parse import quote

import pytest

from proconsul.config.sources import parse_object
from proconsul.interfaces.http.operation import Supports
from scripts.references import markdown
from scripts.references.entries import KINDS_FILE
from scripts.references.metrics import as_glob, metrics
from tests.interop.acl_support import MASTER, acl_ready, call
from tests.interop.agent_support import ROOT, Agents, until
from tests.interop.documented_world import OPERATIONS, STREAMS, SUBJECTS, DocumentedObjects, Reply
from tests.support.openapi import described, violations

pytestmark = pytest.mark.ci

REFUSED_FOR_ANOTHER_REASON = {
    "PUT /v1/acl/bootstrap": "bootstrap no longer allowed",
    "DELETE /v1/operator/raft/peer": "was not found in the Raft configuration",
    "PUT /v1/operator/federation/follow-primary": "run this in a secondary",
    "DELETE /v1/operator/federation/remove/:secondary": "are revoked: admit it with|was not removed",
    "GET /v1/operator/federation/confine/:secondary": "cannot be a branch|there is no datacenter",
    "PUT /v1/operator/federation/confine/:secondary": "cannot be a branch|there is no datacenter",
    "POST /v1/operator/raft/transfer-leader": "cannot find peer",
    "PUT /v1/agent/force-leave/:member": "No node found",
    "DELETE /v1/operator/machines/services": "was not granted",
    "DELETE /v1/operator/machines/devices": r"was not named|^\[\]$",  # It succeeds after the PUT.
    "POST /v1/peering/establish": "server addresses value is empty",
    "PUT /v1/internal/machine-retirement": "must be a request",
    "PUT /v1/internal/machine-tokens": "must be a claim",
    "POST /v1/acl/oidc/auth-url": 'auth method "staff" not found',
    "POST /v1/acl/oidc/callback": 'auth method "staff" not found',
}
"""These cannot succeed in this small world. The error shows that the request has passed the ACLs."""
LEAVE = "PUT /v1/agent/leave"
DISRUPTIVE = (
    "PUT /v1/snapshot",
    "PUT /v1/operator/agent-ca/rotate",
    LEAVE,
)
FOR_ENTRANCES = [
    name for name, row in OPERATIONS.items() if row.needs == ["the token of an SSH entrance"]
]
"""No policy grants these. The tests of the entrance use them."""
BY_POLICY = [name for name in OPERATIONS if name not in FOR_ENTRANCES]
READS = [name for name in BY_POLICY if name.startswith("GET ")]


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DocumentedObjects]:
    with closing(Agents(tmp_path_factory.mktemp("documented"))) as agents:
        yield DocumentedObjects(agents)


def weakened(permissions: list[str]) -> Iterator[list[str]]:
    """Yields the permissions with each one missing, and with each `write` reduced to `read`."""
    for permission in permissions:
        others = [other for other in permissions if other != permission]
        yield others
        if ":write" in permission:
            yield [*others, permission.replace(":write", ":read")]


def is_denied(reply: Reply, path: str = "") -> bool:
    if path == "/v1/txn":
        return reply.status == 409 and b"Permission denied" in reply.body
    return reply.status == 403 and b"ACL not found" not in reply.body


def check_schema(name: str, reply: Reply) -> None:
    """Checks a successful response against the OpenAPI description."""
    success = described(OPERATIONS[name])["responses"]["200"]
    content = success.get("content") or success.get("x-returns")
    if content is None or OPERATIONS[name].path in STREAMS:
        assert reply.body == b""
        return
    media_type = reply.headers.get_content_type()
    assert media_type in content
    if media_type == "application/json":
        assert not (found := violations(content[media_type]["schema"], json.loads(reply.body))), (
            found
        )


def check_permissions(world: DocumentedObjects, name: str) -> None:
    operation = OPERATIONS[name]
    needs = operation.needs
    filtered = operation.filtered_by
    exact = world.token(needs + filtered)
    too_weak = {world.token(fewer + filtered): fewer for fewer in weakened(needs)}
    send = partial(world.send, operation.method, *world.prepare(operation))
    if name == "POST /v1/acl/logout":
        exact = world.run("POST /v1/acl/login")["SecretID"]
    for token, permissions in too_weak.items():
        assert is_denied(send(token), operation.path), permissions
    subject = f'"{SUBJECTS[filtered[0].partition(" on ")[2]]}"'.encode() if filtered else b""

    def succeeds() -> Reply:
        reply = send(exact)
        if name in REFUSED_FOR_ANOTHER_REASON:
            assert re.search(REFUSED_FOR_ANOTHER_REASON[name], reply.body.decode()), reply
        else:
            assert (reply.status, subject in reply.body) == (200, True), reply
        return reply

    # Coordinates, events, federation states and the health of servers arrive in the background.
    reply = until(succeeds, timeout_s=30) if name in READS else succeeds()
    if reply.status == 200:
        check_schema(name, reply)
    for fewer in weakened(filtered):
        reply = send(world.token(needs + fewer))
        assert reply.status in (200, 404), (fewer, reply)
        assert subject not in reply.body, fewer


@pytest.mark.parametrize("name", [name for name in BY_POLICY if name not in DISRUPTIVE])
def test_a_route_needs_exactly_its_documented_permissions(
    world: DocumentedObjects, name: str
) -> None:
    check_permissions(world, name)


@pytest.mark.parametrize("name", FOR_ENTRANCES)
def test_a_route_for_entrances_refuses_even_the_management_token(
    world: DocumentedObjects, name: str
) -> None:
    operation = OPERATIONS[name]
    reply = world.send(operation.method, *world.prepare(operation), MASTER)
    assert is_denied(reply), reply


@pytest.mark.parametrize("name", READS)
def test_a_read_supports_its_documented_parameters(world: DocumentedObjects, name: str) -> None:
    target, _ = world.prepare(OPERATIONS[name])
    supports = OPERATIONS[name].supports

    def get(query: str) -> Reply:
        return world.send("GET", f"{target}{'&' if '?' in target else '?'}{query}", b"", MASTER)

    def blocks() -> bool:
        index = get("").headers["X-Consul-Index"]
        started = time.monotonic()
        return get(f"index={index}&wait=30ms").status == 200 and time.monotonic() - started > 0.025

    assert ("X-Cache" in get("cached").headers) == (Supports.CACHED in supports)
    assert (b"NoSuchField" in get("filter=NoSuchField==1").body) == (Supports.FILTER in supports)
    if Supports.CONSISTENCY in supports:
        statuses = [get(mode).status for mode in ("stale", "consistent", "stale&consistent")]
        assert statuses == [200, 200, 400]
    if Supports.DC in supports:
        assert re.search(b"No path to datacenter|nowhere", get("dc=nowhere").body)
    if Supports.BLOCKING in supports:
        until(blocks, timeout_s=30)


def test_parameters_that_change_a_response_have_its_schema(world: DocumentedObjects) -> None:
    for name, operation in OPERATIONS.items():
        for parameter in described(operation)["parameters"]:
            if "x-returns" in parameter:
                target, body = world.prepare(operation)
                value = parameter["schema"].get("enum", [1])[0]
                target = f"{target.partition('?')[0]}?{parameter['name']}={value}"
                reply = world.send(operation.method, target, body, MASTER)
                assert reply.status == 200, target
                assert reply.headers.get_content_type() in parameter["x-returns"], target
                check_schema(name, reply)


def test_the_examples_of_filters_are_accepted(world: DocumentedObjects) -> None:
    page = (ROOT / "docs/reference/http-api.md").read_text(encoding="utf-8")
    table = page.partition("| Expression |")[2].partition("\n\n")[0]
    expressions = re.findall("`(.+?)`", table)
    assert len(expressions) > 10
    for expression in expressions:
        world.admin(f"GET health/service/web?filter={quote(expression)}")


def test_each_kind_of_entry_needs_exactly_its_documented_permissions(
    world: DocumentedObjects,
) -> None:
    world.admin("DELETE config/exported-services/default")  # it would restrict the resolver of web
    for name, kind in markdown.read(KINDS_FILE).items():
        if "example" not in kind:  # test_edge_access.py has these kinds
            continue
        entry = parse_object(kind["example"], "hcl", name)
        write = partial(world.send, "PUT", "/v1/config", json.dumps(entry).encode())
        read = partial(world.send, "GET", f"/v1/config/{name}/{entry.get('Name', name)}", b"")
        for send, permissions in ((write, kind["write"]), (read, kind["read"])):
            for fewer in weakened(permissions):
                assert is_denied(send(world.token(fewer))), (name, fewer)
            assert send(world.token(permissions)).status == 200, name
        check_schema("GET /v1/config/:kind/:name", read(MASTER))


def test_reported_metrics_have_their_documented_names_types_and_labels(
    world: DocumentedObjects,
) -> None:
    agents = (world.server, world.client)
    scraped = "".join(
        call(agent, "GET", "/v1/agent/metrics?format=prometheus")[2] for agent in agents
    )
    scraped = scraped.replace("consul_consul_", "consul_")  # some have both prefixes
    documented = {as_glob(metric.prometheus_name): metric for metric in metrics()}
    types = dict(re.findall(r"(?m)^# TYPE (\S+) (\w+)$", scraped))
    labels = dict(re.findall(r"(?m)^(\w+)\{(.*)\}", scraped))
    assert len(types) > 50
    for name, type_ in types.items():
        globs = [glob for glob in documented if fnmatchcase(name, glob)]
        assert globs, name
        metric = documented[max(globs, key=len)]
        found = set(re.findall(r'(\w+)="', labels.get(name, ""))) - {"quantile"}
        assert (type_, found) == (metric.type, set(metric.labels)), name


def test_disruptive_routes_need_exactly_their_documented_permissions(
    world: DocumentedObjects,
) -> None:
    """It must be the last test, because the client leaves."""
    for name in DISRUPTIVE:
        acl_ready(world.client)
        check_permissions(world, name)
    assert world.client.wait_exit() == 0
