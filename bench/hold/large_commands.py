"""Administrative work: requests that change thousands of rows or rules.

Each scenario deletes its rows again, so that later requests find the same state.
"""

import json
from collections.abc import Iterable
from functools import partial

from bench.hold.http_writes import send_all
from bench.hold.scenario import Scenario
from bench.hold.senders import Target, exchange, http
from bench.hold.state import MANAGER, OWN_KEYS
from bench.transactions import transactions

_NODE = {"ID": "1a59e000-0000-0000-0000-000000000001", "Node": "large", "Address": "10.255.0.1"}
_INSTANCES = 10_000
_LOCKS = 10_000


def _write(target: Target, operations: Iterable[dict[str, object]]) -> None:
    for batch in transactions(operations):
        target.cluster.request("PUT", "/v1/txn", batch, host=target.leader)


def _put(target: Target, path: str, body: object) -> str:
    return send_all(target, [("PUT", path, json.dumps(body).encode())], 1, MANAGER)


def _large_node(target: Target) -> str:
    _put(target, "/v1/catalog/register", _NODE)
    ids = [f"large-{number}" for number in range(_INSTANCES)]
    services = ({"ID": name, "Service": name[:9], "Tags": [name]} for name in ids)
    checks = ({"Node": "large", "CheckID": name, "ServiceID": name} for name in ids)
    _write(target, ({"Service": {"Verb": "set", "Node": "large", "Service": s}} for s in services))
    _write(target, ({"Check": {"Verb": "set", "Check": check}} for check in checks))
    _put(target, "/v1/catalog/register", {**_NODE, "Check": {"CheckID": "disk"}})
    return _put(target, "/v1/catalog/deregister", {"Node": "large"})


def _lock_keys(target: Target) -> str:
    """Locks many of the writer's keys. Returns their session, whose end deletes them."""
    owner = {"Node": "node-0", "NodeChecks": [], "Behavior": "delete"}
    session = target.cluster.request("PUT", "/v1/session/create", owner, host=target.leader)["ID"]
    keys = (f"{OWN_KEYS}{session}/{number}" for number in range(_LOCKS))
    _write(target, ({"KV": {"Verb": "lock", "Key": key, "Session": session}} for key in keys))
    return str(session)


def _locks(target: Target) -> str:
    return _put(target, f"/v1/session/destroy/{_lock_keys(target)}", {})


def _large_policy(target: Target) -> str:
    """The leader and the client agent both have to compile the rules."""
    request = partial(target.cluster.request, host=target.leader)
    rules = "\n".join(f'key_prefix "many/0/{n}/" {{ policy = "read" }}' for n in range(10_000))
    policy = request("PUT", "/v1/acl/policy", {"Name": "large", "Rules": rules})
    token = request("PUT", "/v1/acl/token", {"Policies": [{"Name": "large"}]})
    paths = ("/v1/kv/many/?recurse", "/v1/agent/services")
    reads = [http("GET", path, token=token["SecretID"], close=True) for path in paths]
    responses = exchange({target.leader: reads, target.cluster.client: reads})
    request("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    request("DELETE", f"/v1/acl/policy/{policy['ID']}")
    return responses


LARGE_COMMANDS = (
    Scenario("a token with a policy of 10,000 rules", MANAGER, _large_policy, administrative=True),
    Scenario("a node with 10,000 instances, then deregistered", MANAGER, _large_node, administrative=True),
    Scenario("a session with 10,000 locks, then destroyed", MANAGER, _locks, short=True,
             administrative=True),
)  # fmt: skip
