"""Fills a cluster with a catalog and keys of production size, in transactions."""

import base64
import itertools
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from bench.hold.cluster import IDLE_S, MASTER, Cluster
from bench.transactions import transactions
from proconsul.dev.waiting import until

NODES = 2_000
INSTANCES_PER_NODE = 5
KEYS = 50_000
NOBODY = "no token"
READER = "may read"
"""May read everything."""
WRITER = "writes web"
"""May write the service `web` and the keys below `OWN_KEYS`, and nothing else."""
MANAGER = "management"
"""May do everything."""
BYSTANDER = "bystander"
"""May read everything, and write sessions and its own keys."""
OWN_KEYS = "own/"
type Tokens = dict[str, str]
"""Secrets by caller."""
_WRITERS = 4
_START_S = 60.0
_VALUE = base64.b64encode(b"a value of some length: " + b"1234567890" * 8).decode()
_READER_RULES = """
key_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
session_prefix "" { policy = "read" }
query_prefix "" { policy = "read" }
agent_prefix "" { policy = "read" }
"""
_BYSTANDER_RULES = """
key_prefix "bystander/" { policy = "write" }
session "node-2" { policy = "write" }
"""
_WRITER_RULES = """
service "web" { policy = "write" }
key_prefix "own/" { policy = "write" }
node_prefix "" { policy = "read" }
"""


def fill(cluster: Cluster, leader: str, scale: float) -> Tokens:
    """Writes `scale` times the standard state. Raises OSError.

    Every node has an instance of `web` with tags of its own, and of four of 400 other services.
    """
    nodes = int(NODES * scale)
    keys = int(KEYS * scale)

    def write(writer: int) -> None:
        """A node has one writer, so that it comes before its instances."""
        own = range(writer, nodes, _WRITERS)
        rows = itertools.chain(_nodes(own), _instances(own), _keys(range(writer, keys, _WRITERS)))
        for transaction in transactions(rows):
            cluster.request("PUT", "/v1/txn", transaction, host=leader)

    with ThreadPoolExecutor(_WRITERS) as pool:
        list(pool.map(write, range(_WRITERS)))
    cluster.request("PUT", "/v1/kv/bystander/key", b"a value", host=leader)
    return {
        NOBODY: "",
        READER: _token(cluster, leader, "reader", _READER_RULES),
        WRITER: _token(cluster, leader, "web", _WRITER_RULES),
        BYSTANDER: _token(cluster, leader, "bystander", _READER_RULES + _BYSTANDER_RULES),
        MANAGER: MASTER,
    }


def create_session(cluster: Cluster, leader: str) -> str:
    """Returns the ID of a new session for the bystander. Raises OSError."""
    session = {"Node": "node-2", "NodeChecks": [], "TTL": "1h"}
    return str(cluster.request("PUT", "/v1/session/create", session, host=leader)["ID"])


def remove_leftovers(cluster: Cluster, leader: str) -> None:
    """Deletes the node "large", which scenarios may leave behind."""
    began = time.monotonic()
    with suppress(OSError):  # a damaged cluster is reported elsewhere
        cluster.request("PUT", "/v1/catalog/deregister", {"Node": "large"}, host=leader)
    if time.monotonic() - began > IDLE_S:  # the followers may still be deleting
        cluster.wait_until_idle()


def _nodes(numbers: range) -> Iterator[dict[str, object]]:
    for number in numbers:
        address = f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}"
        yield {"Node": {"Verb": "set", "Node": {
            "Node": f"node-{number}", "Address": address, "Meta": {"rack": f"r{number % 50}"},
        }}}  # fmt: skip


def _instances(nodes: range) -> Iterator[dict[str, object]]:
    for node, number in itertools.product(nodes, range(INSTANCES_PER_NODE)):
        name = f"service-{(node * 4 + number) % 400}" if number else "web"
        yield {"Service": {"Verb": "set", "Node": f"node-{node}", "Service": {
            "ID": f"{name}-{number}", "Service": name, "Port": 8000 + number,
            "Tags": [f"tag-{node}", "production"], "Meta": {"version": f"1.{node % 10}"},
        }}}  # fmt: skip
        yield {"Check": {"Verb": "set", "Check": {
            "Node": f"node-{node}", "CheckID": f"check-{number}", "Name": "alive",
            "Status": "passing", "ServiceID": f"{name}-{number}", "Output": "HTTP GET: 200 OK",
        }}}  # fmt: skip


def _keys(numbers: range) -> Iterator[dict[str, object]]:
    for number in numbers:
        key = f"config/{number % 100}/application/{number}"
        yield {"KV": {"Verb": "set", "Key": key, "Value": _VALUE}}


def _token(cluster: Cluster, leader: str, name: str, rules: str) -> str:
    """The secret of a new token. ACLs are usable only some time after an election."""
    policy = {"Name": name, "Rules": rules}
    create = partial(cluster.request, "PUT", "/v1/acl/policy", policy, host=leader)
    until(create, f"the policy {name} is created", _START_S, 0.5)
    made = cluster.request("PUT", "/v1/acl/token", {"Policies": [{"Name": name}]}, host=leader)
    return str(made["SecretID"])
