"""Takes access away in the profile, in each way that an operator has.

Each check first sees the access work. It then waits for the time that the security model promises, and
tries once. All other access must still work at that moment.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.age_keys import PRIVATE_KEY, PUBLIC_KEY
from tests.support.audit_support import find_events
from tests.support.everything.profile import CALLERS, EXPORT, PEER, Profile, Route
from tests.support.issuer_support import public_pem

TOKEN_TTL_S = 30
"""How long an agent without a copy of the tokens may use its cache."""
RULES = 'key_prefix "" { policy = "write" }\nagent_prefix "" { policy = "read" }'


def check_features(profile: Profile) -> None:
    """The features are really on, and the status is green."""
    until = profile.machines.until
    for name in ("s1", "t1", "u1", "v1", "p1"):
        data = profile.machines.directory(name) / "data"
        assert find_events(data / "audit.json", type="HTTPEvent")
        saved = until(lambda data=data: list(data.glob("snapshots/**/*.age")))
        assert saved[0].read_bytes().startswith(b"age-encryption.org/v1")
        until(partial(profile.run, "federation status", at=name))
    servers = profile.api("GET", "operator/raft/configuration")["Servers"]
    assert {row["Node"]: row["Voter"] for row in servers} == {"s1": True, "r1": False}


def check_tokens(profile: Profile) -> None:
    """Servers refuse a token within seconds, and clients once their caches have expired."""
    machines = profile.machines
    revocations = dict(_revocable_tokens(profile))
    kept, _, _ = _token_with_role(profile, "kept")
    for secret in (*revocations, kept["SecretID"]):
        machines.until(partial(_is_accepted_everywhere, profile, secret))
    for secret, revoke in revocations.items():
        revoke()
        machines.sleep(machines.spread_s)
        assert not _accepting(profile, secret, "PUT", "kv/probe"), revoke
    machines.sleep(TOKEN_TTL_S)
    for secret, revoke in revocations.items():
        assert not _accepting(profile, secret, "GET", "agent/self"), revoke
    assert _is_accepted_everywhere(profile, kept["SecretID"])


def _revocable_tokens(profile: Profile) -> Iterator[tuple[str, Callable[[], object]]]:
    """Yields secrets, each with a function that takes its permissions away."""
    api = profile.api
    token = api("PUT", "acl/token", {"Policies": [{"Name": "global-management"}]})
    yield token["SecretID"], partial(api, "DELETE", f"acl/token/{token['AccessorID']}")
    token, _, _ = _token_with_role(profile, "unlinked")
    yield token["SecretID"], partial(api, "PUT", f"acl/token/{token['AccessorID']}", {}, at="c2")
    for method in ("PUT", "DELETE"):
        token, role, _ = _token_with_role(profile, f"role-{method}")
        yield token["SecretID"], partial(api, method, f"acl/role/{role}", {"Name": "empty"})
        token, _, policy = _token_with_role(profile, f"policy-{method}")
        yield token["SecretID"], partial(api, method, f"acl/policy/{policy}", {"Name": "empty"})
    secret = _log_in(profile, "logout")
    yield secret, partial(profile.machines.run, "c1", "logout", secret)
    yield _log_in(profile, "deleted"), partial(api, "DELETE", "acl/auth-method/deleted")


def _token_with_role(profile: Profile, name: str) -> tuple[Any, str, str]:
    """Returns a token, and the IDs of its role and of that role's policy."""
    policy = profile.api("PUT", "acl/policy", {"Name": name, "Rules": RULES})["ID"]
    role = profile.api("PUT", "acl/role", {"Name": name, "Policies": [{"ID": policy}]})["ID"]
    return profile.api("PUT", "acl/token", {"Roles": [{"ID": role}]}), role, policy


def _log_in(profile: Profile, name: str) -> str:
    _token_with_role(profile, name)
    key = ec.generate_private_key(ec.SECP256R1())
    config = {"JWTValidationPubKeys": [public_pem(key)], "JWTSupportedAlgs": ["ES256"]}
    method = {"Name": name, "Type": "jwt", "TokenLocality": "global", "Config": config}
    profile.api("PUT", "acl/auth-method", method)
    rule = {"AuthMethod": name, "BindType": "role", "BindName": name}
    profile.api("PUT", "acl/binding-rule", rule)
    bearer = jwt.encode({"sub": name, "nbf": 1, "exp": 2**32}, jwt.Key.load(key, "ES256"))
    return profile.api("POST", "acl/login", {"AuthMethod": name, "BearerToken": bearer})["SecretID"]


def _accepting(profile: Profile, secret: str, method: str, path: str) -> list[str]:
    """Returns the machines that serve a request. All others must deny it, and not merely fail."""
    found = []
    for name in profile.members:
        token = profile.secret_at(name, secret)
        status, body = profile.machines.http(name, method, f"/v1/{path}", "", token)
        assert status in (200, 403), f"{name}: {status} {body}"
        if status == 200:
            found.append(name)
    return found


def _is_accepted_everywhere(profile: Profile, secret: str) -> bool:
    requests = ("PUT", "kv/probe"), ("GET", "agent/self")
    return all(_accepting(profile, secret, *request) == profile.members for request in requests)


@contextmanager
def _denying(profile: Profile, is_denied: Callable[[Route], bool]) -> Iterator[list[Route]]:
    """After the block, exactly these routes fail, also on connections that were open before it."""
    machines = profile.machines
    profile.await_calls()
    denied = list(filter(is_denied, profile.routes))
    connections = {route: machines.connect(route.machine, route.port) for route in denied}
    assert denied
    assert all(call() for call in connections.values())
    yield denied
    machines.sleep(machines.spread_s)
    working = profile.working(profile.routes)
    assert not (found := working.intersection(denied)), f"denied calls pass: {found}"
    assert not (found := {*profile.routes} - {*working, *denied}), f"allowed calls fail: {found}"
    assert not (found := [row for row, call in connections.items() if call()]), f"open: {found}"


def _forget(profile: Profile, routes: Iterable[Route]) -> None:
    for route in routes:
        profile.routes.remove(route)


def check_intentions(profile: Profile) -> None:
    """Each way to change an intention reaches all sidecars. It ends with the intentions of the start."""
    others = [source for source in CALLERS if source != "job"]
    with _denying(profile, lambda route: route.service != "job"):
        for source in others:
            profile.run(f"intention create -replace -deny {source} api", at="c2")
    profile.allow(*others)
    with _denying(profile, lambda route: route.service == "job"):
        profile.run("intention delete job api")
    profile.allow("job")
    with _denying(profile, lambda route: route.service != "edge"):
        sources = [{"Name": "edge", "Action": "allow"}, {"Name": "*", "Action": "deny"}]
        entry = {"Kind": "service-intentions", "Name": "api", "Sources": sources}
        profile.api("PUT", "config", entry)
    profile.allow(*CALLERS)
    with _denying(profile, lambda _: True):
        profile.run("config delete -kind service-intentions -name api")
    profile.allow("'*'", *others)
    with _denying(profile, lambda route: route.service == "job"):
        profile.run("intention create -deny job api")
        profile.run("intention disconnect job api")
    profile.allow("job")
    profile.run("intention delete '*' api")


def check_outsiders(profile: Profile) -> None:
    """The peer and the edge's visitors lose their access for good."""
    with _denying(profile, lambda route: route.source == PEER):
        profile.run("services unexport -name api -consumer-peers acme")
    profile.run(f"{EXPORT} -allow web")
    with _denying(profile, lambda route: route.source == PEER) as denied:
        profile.run("peering delete -name acme")
    _forget(profile, denied)
    edge = [route for route in profile.routes if route.service == "edge"]
    profile.run(f"config delete -kind {profile.protocol}-route -name api")
    profile.machines.sleep(profile.machines.spread_s)
    assert not profile.working(edge)
    _forget(profile, edge)


def check_membership(profile: Profile) -> None:
    """Services, machines and sites stay out while their processes run, also after a restore."""
    machines = profile.machines
    backup = machines.directory("c1") / "backup.snap.age"
    profile.run(f"snapshot save -encrypt-to {PUBLIC_KEY} {backup}")
    secrets = [profile.token_file("c2", f"service-{name}") for name in ("job", "web")]
    for secret in secrets:
        assert _accepting(profile, secret, "GET", "acl/token/self") == profile.members
    expelled = []
    for command, is_denied in (
        ("machines withdraw dc2/c2 job", lambda route: route.service == "job"),
        ("machines revoke dc2/c2", lambda route: route.machine == "c2"),
        ("federation remove dc3", lambda route: (route.source == "dc3") != (route.target == "dc3")),
    ):
        with _denying(profile, is_denied) as denied:
            profile.run(command)
        expelled += denied
        _forget(profile, denied)
    profile.members.remove("c2")
    profile.members.remove("u1")
    key = backup.with_name("key.txt")
    key.write_text(PRIVATE_KEY)
    profile.run(f"snapshot restore -access=restore -decrypt-with {key} {backup}")
    machines.sleep(machines.spread_s)
    assert profile.working(profile.routes + expelled) == set(profile.routes)
    for secret in secrets:
        assert not _accepting(profile, secret, "GET", "acl/token/self")
    _check_confinement(profile)


def _check_confinement(profile: Profile) -> None:
    """A confined site no longer calls or writes as a full member."""
    profile.run("intention delete branches:web api")
    write = partial(
        profile.machines.run, "v1", "kv put -datacenter dc1 a", profile.management("v1")
    )
    write()
    with _denying(profile, lambda route: route.source == "dc4" != route.target):
        profile.run("federation confine dc4")
    with pytest.raises(AssertionError, match="403"):
        write()
