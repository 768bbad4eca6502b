"""Tokens with very many rules and links, and prepared queries that are large or many.

Each scenario deletes its rows again, so that later requests find the same state.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from bench.hold.http_writes import send_all
from bench.hold.scenario import Scenario
from bench.hold.senders import Target, exchange, http
from bench.hold.state import MANAGER, NOBODY

_POLICY, _ROLE, _TOKEN, _QUERY = "/v1/acl/policy", "/v1/acl/role", "/v1/acl/token", "/v1/query"
_LINKS = [{"Name": f"many-{number}"} for number in range(1000)]
_OWN_READS = ("/v1/kv/many/?recurse", "/v1/agent/services", "/v1/internal/acl/rights")


@contextmanager
def _stored(target: Target, path: str, bodies: Iterable[object]) -> Iterator[list[Any]]:
    """Creates a row for each body, and deletes them all afterwards."""
    method = "POST" if path == _QUERY else "PUT"
    rows = [target.cluster.request(method, path, body, host=target.leader) for body in bodies]
    try:
        yield rows
    finally:
        ids = [row.get("AccessorID") or row["ID"] for row in rows]
        deletions = [("DELETE", f"{path}/{row_id}", b"") for row_id in ids]
        send_all(target, deletions, min(len(deletions), 8), MANAGER)


def _read(target: Target, token: str, *paths: str) -> str:
    requests = [http("GET", path, token=token, close=True) for path in paths]
    return exchange({target.leader: requests, target.cluster.client: requests})


def _used(target: Target, token: object) -> str:
    with _stored(target, _TOKEN, [token]) as (row,):
        return _read(target, row["SecretID"], *_OWN_READS)


def _policies(count: int, rules: int) -> Iterator[object]:
    for number in range(count):
        lines = (f'key_prefix "many/{number}/{n}/" {{ policy = "read" }}' for n in range(rules))
        yield {"Name": f"many-{number}", "Rules": "\n".join(lines)}


def _many_policies(target: Target) -> str:
    with _stored(target, _POLICY, _policies(len(_LINKS), 20)):
        return _used(target, {"Policies": _LINKS})


def _many_roles(target: Target) -> str:
    roles = ({**link, "Policies": _LINKS} for link in _LINKS[:60])
    with _stored(target, _POLICY, _policies(len(_LINKS), 1)), _stored(target, _ROLE, roles):
        listed = _read(target, target.token(MANAGER), "/v1/acl/roles")
        return f"{listed}, then {_used(target, {'Roles': _LINKS[:60]})}"


def _large_policy(target: Target) -> str:
    with _stored(target, _POLICY, _policies(1, 10_000)):
        return _used(target, {"Policies": _LINKS[:1]})


def _many_lengths(target: Target) -> str:
    lines = (f'key_prefix "{"x" * length}" {{ policy = "deny" }}' for length in range(1, 1001))
    rules = "\n".join(('key_prefix "" { policy = "read" }', *lines))
    with (
        _stored(target, _POLICY, [{**_LINKS[0], "Rules": rules}]),
        _stored(target, _TOKEN, [{"Policies": _LINKS[:1]}]) as (row,),
    ):
        return _read(target, row["SecretID"], "/v1/kv/?keys", "/v1/kv/?recurse")


def _many_identities(target: Target) -> str:
    identities = [{"ServiceName": link["Name"]} for link in _LINKS]
    return _used(target, {"ServiceIdentities": identities})


def _large_templates(target: Target) -> str:
    service = {"Service": "web", "Tags": [f"{n}-${{name.suffix}}" for n in range(1000)]}
    template = {"Template": {"Type": "name_prefix_match"}, "Service": service}
    with _stored(target, _QUERY, ({**template, "Name": f"many-{n}-"} for n in range(40))):
        paths = (f"{_QUERY}/many-{number}-x/explain" for number in range(40))
        return _read(target, target.token(MANAGER), _QUERY, *paths)


def _unnamed_queries(target: Target) -> str:
    """A query without a name needs no permissions, only the ID of a session. It ends with that session."""
    request, session = target.cluster.request, {"Node": "node-1", "NodeChecks": []}
    session_id = request("PUT", "/v1/session/create", session, host=target.leader)["ID"]
    query = {"Session": session_id, "Service": {"Service": "web", "Tags": ["x" * 60_000]}}
    response = send_all(target, [("POST", _QUERY, json.dumps(query).encode())] * 500, 4, NOBODY)
    request("PUT", f"/v1/session/destroy/{session_id}", host=target.leader)
    return response


LARGE_ACLS = (
    Scenario("a token with 1,000 policies of 20 rules", MANAGER, _many_policies, administrative=True),
    Scenario("a token with 60 roles of 1,000 policies", MANAGER, _many_roles, administrative=True),
    Scenario("a token with a policy of 10,000 rules", MANAGER, _large_policy, administrative=True),
    Scenario("a token with prefixes of 1,000 lengths", MANAGER, _many_lengths),
    Scenario("a token with 1,000 service identities", MANAGER, _many_identities),
    Scenario("40 query templates with 1,000 tags", MANAGER, _large_templates),
    Scenario("500 queries of 60 KB without a name", NOBODY, _unnamed_queries),
)  # fmt: skip
