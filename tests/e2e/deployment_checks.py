"""What datacenters of one federation share, whichever program runs them: config entries, intentions, ACLs,
the mesh CA. Each check takes a world whose ACLs deny by default, and waits.
"""

import json
import uuid
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from proconsul.dev.api import Api, HttpStatusError
from proconsul.dev.spec import Host
from proconsul.dev.waiting import WAIT_TIMEOUT_S, Missing, until
from proconsul.dev.world import World
from tests.e2e.e2e_support import first_servers, pairs, settles


def everywhere(world: World, read: Callable[[Api], Any], wanted: Any, what: str) -> None:
    """Waits until each datacenter's first server returns this value."""
    for server in first_servers(world):

        def check(server: Host = server) -> None:
            found = read(world.api(server))
            if found != wanted:
                raise Missing(f"{server.label} has {found}, not {wanted}")

        until(check, f"{what} at {server.label}", WAIT_TIMEOUT_S)


def _field(name: str, path: str, **params: object) -> Callable[[Api], Any]:
    """Reads one field of a response."""
    return lambda api: api.get(path, **params)[name]


def config_entries_and_intentions_reach_all(world: World) -> None:
    for number, writer in enumerate(first_servers(world)):
        entry = {"Kind": "service-defaults", "Name": f"s{number}", "Protocol": "http"}
        world.api(writer).put("/v1/config", entry)
        path = f"/v1/config/service-defaults/s{number}"
        everywhere(world, _field("Protocol", path), "http", path)
        intention = {"SourceName": "web", "DestinationName": f"s{number}", "Action": "deny"}
        made = json.loads(world.api(writer).post("/v1/connect/intentions", intention))["ID"]
        path = f"/v1/connect/intentions/{made}"
        everywhere(world, _field("Action", path), "deny", path)
        path = "/v1/connect/intentions/check"
        requested = {"source": "web", "destination": f"s{number}"}
        everywhere(world, _field("Allowed", path, **requested), False, path)


def acls_are_ready(world: World) -> None:
    """Waits until no server is in the legacy mode of ACLs, in which Consul's servers start."""

    def nobody_is_legacy() -> None:
        for server in world.servers():
            members = world.api(server).get("/v1/agent/members", wan=1)
            assert {member["Tags"].get("acls") for member in members} == {"1"}, members

    settles(nobody_is_legacy)


def _authorizer(world: World, here: Host, there: Host, key: str, token: str) -> bool:
    """Whether the token may write a key of another datacenter."""
    try:
        world.api(here, token=token).kv_put(key, "x", dc=there.datacenter.name)
    except HttpStatusError as error:
        if error.status != 403:
            raise
        return False
    return True


def acls_reach_all_and_hold(world: World) -> None:
    for number, maker in enumerate(first_servers(world)):
        secret = str(uuid.uuid4())
        api = world.api(maker)
        key = f"shared/{number}/a"
        rules = f'key_prefix "shared/{number}/" {{ policy = "write" }}'
        api.put("/v1/acl/policy", {"Name": f"p{number}", "Rules": rules})
        api.put("/v1/acl/role", {"Name": f"r{number}", "Policies": [{"Name": f"p{number}"}]})
        api.put("/v1/acl/token", {"SecretID": secret, "Roles": [{"Name": f"r{number}"}]})
        for here, there in pairs(world):
            until(partial(_permitted, world, here, there, key, secret), "the token", WAIT_TIMEOUT_S)
            assert not until(partial(_authorizer, world, here, there, "other", secret), "an answer")
            assert not until(partial(_authorizer, world, here, there, key, ""), "an answer"), (
                "anonymous"
            )


def _permitted(world: World, here: Host, there: Host, key: str, token: str) -> None:
    if not _authorizer(world, here, there, key, token):
        raise Missing(f"{here.label} may not write in {there.label}")


def replicated(world: World, server: Host) -> None:
    """The status of replication says what is so. Raises Missing."""
    status = world.api(server).get("/v1/acl/replication")
    if server.is_primary:
        assert not status["Enabled"]
        return
    api = world.api(first_servers(world)[0])
    _, headers, _ = api.request("GET", "/v1/acl/tokens")
    latest = int(headers["X-Consul-Index"])
    if not status["Running"] or status["ReplicatedTokenIndex"] < latest:
        raise Missing(f"{server.label}: {status}, the primary is at {latest}")
    assert status["Enabled"]
    assert status["SourceDatacenter"] == world.spec.primary.name
    assert status["ReplicationType"] == "tokens"


def acl_replication_tells_the_truth(world: World) -> None:
    for server in first_servers(world):
        until(partial(replicated, world, server), f"{server.label} says so", WAIT_TIMEOUT_S)


def active_root(api: Api) -> Mapping[str, Any]:
    roots = api.get("/v1/connect/ca/roots")
    if not roots["ActiveRootID"]:
        raise Missing("there is no active root yet")
    return next(r for r in roots["Roots"] if r["ID"] == roots["ActiveRootID"])


def active_id(api: Api) -> str:
    return str(active_root(api)["ID"])


def leaf_chains(world: World, server: Host, service: str) -> None:
    """A leaf of this datacenter is signed, by way of its intermediate, by the primary's root."""
    api = world.api(server)
    root = x509.load_pem_x509_certificate(active_root(api)["RootCert"].encode())
    pem = api.get(f"/v1/agent/connect/ca/leaf/{service}")["CertPEM"]
    # Beside the way to the active root there may be the one by a cross-signed root to the one before
    leaf, *others = x509.load_pem_x509_certificates(pem.encode())
    ways: list[tuple[x509.Certificate, ...]] = [(leaf,)]
    while ways and not any(_issued(way[-1], root) for way in ways):
        ways = [
            (*way, issuer)
            for way in ways
            for issuer in others
            if issuer not in way and _issued(way[-1], issuer)
        ]
    if not ways:
        raise Missing(f"a leaf of {server.label} does not lead to the active root")
    assert server.is_primary or len(ways[0]) > 1, "a secondary has an intermediate of its own"


def _issued(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except InvalidSignature, ValueError:
        return False
    return True


def roots_agree_and_leaves_chain_to_them(world: World) -> None:
    active = active_id(world.api(first_servers(world)[0]))
    everywhere(world, active_id, active, "the active root")
    for server in first_servers(world):
        until(partial(leaf_chains, world, server, "web"), "a leaf that chains", WAIT_TIMEOUT_S)


CHECKS: tuple[Callable[[World], None], ...] = (
    config_entries_and_intentions_reach_all,
    acls_reach_all_and_hold,
    acl_replication_tells_the_truth,
    roots_agree_and_leaves_chain_to_them,
)
"""All of them."""
