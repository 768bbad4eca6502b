"""Sends every declared HTTP operation with the token of `acl viewer`, to real agents with planted secrets.

Requests go through a client agent. The bodies of the two endless streams are not read; they must be denied.
"""

import gzip
import json
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import closing, redirect_stdout
from io import StringIO
from typing import Any

import pytest

from proconsul.cli.main import main
from proconsul.interfaces.http.operation import PRESENCE, ApiOperation
from tests.interop.acl_support import MASTER
from tests.interop.agent_support import Agents, until
from tests.interop.documented_world import OPERATIONS, STREAMS, DocumentedObjects, Reply

pytestmark = pytest.mark.ci

NOT_DENIED = {
    "POST /v1/discovery-chain/:service",
    "POST /v1/internal/acl/authorize",
}
"""They only read."""
READS_OF_PLANTS = (
    "kv/?recurse",
    "acl/auth-method/planted",
    "agent/service/planted",
    "agent/health/service/id/planted",
    "health/service/planted",
    "query/planted/explain",
    "query/planted/execute",
    "peering/planted",
)
STATE = (
    "acl/policies",
    "acl/roles",
    "acl/auth-methods",
    "acl/binding-rules",
    "agent/services",
    "catalog/nodes",
    "config/service-defaults",
    "connect/intentions",
    "connect/ca/configuration",
    "event/list",
    "kv/?recurse",
    "operator/autopilot/configuration",
    "operator/federation/invitations",
    "operator/machines",
    "peerings",
    "query",
    "session/list",
)


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DocumentedObjects]:
    with closing(Agents(tmp_path_factory.mktemp("viewer"))) as agents:
        yield DocumentedObjects(agents)


@pytest.fixture(scope="module")
def viewer(world: DocumentedObjects) -> str:
    address = f"{world.client.address}:8500"
    with redirect_stdout(StringIO()) as output:
        assert main(["acl", "viewer", "-http-addr", address, "-token", MASTER, "ada"]) == 0
    return output.getvalue().strip()


@pytest.fixture(scope="module")
def secrets(world: DocumentedObjects) -> dict[str, str]:
    """Plants secrets, and returns them by name. Agents and services use the management token."""
    admin = world.admin
    planted = {
        name: f"secret-of-{name}"
        for name in ("key", "event", "header", "body", "password", "vault")
    }
    assert world.send("PUT", "/v1/kv/planted", planted["key"].encode(), MASTER).status == 200
    assert world.send("PUT", "/v1/event/fire/a", planted["event"].encode(), MASTER).status == 200
    check = {
        "HTTP": f"http://user:{planted['password']}@{world.server.address}:8500/",
        "Header": {"X-Key": [planted["header"]]},
        "Body": planted["body"],
        "Interval": "1s",
    }
    admin("PUT agent/service/register", {"Name": "planted", "Check": check})
    until(lambda: "user:" in str(admin("GET health/checks/planted")))
    authority = admin("GET connect/ca/configuration")
    authority["Config"]["Token"] = planted["vault"]
    admin("PUT connect/ca/configuration", authority)
    jwt = json.loads(world.prepare(OPERATIONS["POST /v1/acl/login"])[1])["BearerToken"]
    root = admin("GET connect/ca/roots")["Roots"][0]["RootCert"]
    cluster = {"Host": "https://127.0.0.1:1", "CACert": root, "ServiceAccountJWT": jwt}
    admin("PUT acl/auth-method", {"Name": "planted", "Type": "kubernetes", "Config": cluster})
    peering = admin("POST peering/token", {"PeerName": "planted"})["PeeringToken"]
    return planted | {
        "auth method": jwt,
        "gossip key": world.client.config["encrypt"],
        "invitation": world.run("PUT /v1/operator/federation/invitation")["Line"],
        "peering": json.loads(b64decode(peering))["EstablishmentSecret"],
        "private key": "PRIVATE KEY-----",
    }


@pytest.fixture(scope="module")
def reads(world: DocumentedObjects, secrets: dict[str, str]) -> list[str]:
    """The example of each GET, also with each parameter that is a switch."""
    targets = [f"/v1/{path}" for path in READS_OF_PLANTS] + ["/debug/pprof/cmdline"]
    for operation in OPERATIONS.values():
        if operation.method == "GET" and ":legacy_secret" not in operation.path:
            targets += _variants(operation, world.prepare(operation)[0])
    query = {"Name": "planted", "Token": MASTER, "Service": {"Service": "planted"}}
    return [
        *targets,
        f"/v1/query/{world.admin('POST query', query)['ID']}",
        "/v1/acl/info/anonymous",
    ]


def _variants(operation: ApiOperation, target: str) -> Iterator[str]:
    yield target
    for parameter in operation.parameters:
        if parameter.type in (PRESENCE, bool):
            yield f"{target}{'&' if '?' in target else '?'}{parameter.name}=true"


def leaks(
    world: DocumentedObjects, secrets: dict[str, str], replies: list[Reply], own: str
) -> set[str]:
    """Returns the names of the secrets that a response has, plainly, in Base64 or compressed."""
    tokens = {row["SecretID"] for row in world.admin("GET acl/tokens")} - {own, "anonymous"}
    seen = b"".join(
        reply.headers.as_bytes()
        + (gzip.decompress(reply.body) if reply.body[:2] == b"\x1f\x8b" else reply.body)
        for reply in replies
    )
    return {
        name
        for name, secret in (*secrets.items(), *(("token", token) for token in tokens))
        if secret.encode() in seen or b64encode(secret.encode()) in seen
    }


def test_no_read_shows_a_secret_to_a_viewer_but_some_do_to_the_built_in_policies(
    world: DocumentedObjects, secrets: dict[str, str], reads: list[str], viewer: str
) -> None:
    def leaks_to(token: str) -> set[str]:
        return leaks(
            world, secrets, [world.send("GET", target, b"", token) for target in reads], token
        )

    assert leaks_to(viewer) == set()
    for target in (
        *STREAMS,
        "/v1/agent/self",
        "/v1/snapshot",
        "/v1/operator/federation/invitations",
    ):
        assert world.send("GET", target, b"", viewer).status == 403

    reader = world.admin("PUT acl/token", {"Policies": [{"Name": "builtin/global-read-only"}]})
    assert leaks_to(reader["SecretID"]) == {"gossip key", "auth method", "key", "event"}
    snapshot = world.send("GET", "/v1/snapshot", b"", MASTER)
    assert leaks(world, secrets, [snapshot], MASTER) >= {"token", "private key", "vault", "peering"}


def test_no_operation_lets_a_viewer_change_anything(
    world: DocumentedObjects, secrets: dict[str, str], reads: list[str], viewer: str
) -> None:
    replies = {}
    requests = [("GET", target, b"") for target in reads]
    for name, operation in OPERATIONS.items():
        if operation.method != "GET":
            request = world.prepare(operation)
            if name == "POST /v1/acl/login":  # The example has a credential of its own.
                request = (
                    operation.path,
                    json.dumps({"AuthMethod": "ci", "BearerToken": viewer}).encode(),
                )
            requests.append((operation.method, *request))
            replies[name] = world.send(operation.method, *request, viewer)
    passed = {
        name: reply
        for name, reply in replies.items()
        if reply.status != 403 and b"Permission denied" not in reply.body
    }
    assert passed.keys() == NOT_DENIED, passed
    assert leaks(world, secrets, list(replies.values()), viewer) == set()

    for session in world.admin("GET session/list"):  # The examples have a TTL.
        world.admin(f"PUT session/destroy/{session['ID']}")
    before = _state(world)
    for request in requests:
        world.send(*request, viewer)
    assert _state(world) == before
    world.run("PUT /v1/session/create")
    assert _state(world) != before


def _state(world: DocumentedObjects) -> dict[str, Any]:
    tokens = {row["SecretID"]: row["Description"] for row in world.admin("GET acl/tokens")}
    return {path: world.admin(f"GET {path}") for path in STATE} | tokens
