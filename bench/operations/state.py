"""The data that each server holds, at the usual size and at ten times that."""

import asyncio
import uuid
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cache

import uvloop

from bench import beside
from bench.datacenter import write_policy
from bench.http_session import session
from bench.operations.operation import OPERATOR
from bench.table.quorum import put, transact
from bench.transactions import TxnOperation
from tests.support.issuer_support import Issuer

INSTANCES = 7
SOURCES = 5
"""Each service has so many instances and one sidecar, and intentions from so many others."""
WRITERS = 16
_RULES = "\n".join(
    [
        *(f'{name} = "write"' for name in ("acl", "keyring", "mesh", "operator", "peering")),
        *(
            f'{name}_prefix "" {{ policy = "write" }}'
            for name in ("agent", "event", "key", "node", "query", "session")
        ),
        'service_prefix "" { policy = "write", intentions = "write" }',
    ]
)
type Write = tuple[str, str, object]
"""A method, a path and a body."""


@dataclass(frozen=True, slots=True)
class Size:
    """The factor 10 gives 2,000 nodes, 10,000 instances and keys, and 5,000 tokens and intentions."""

    factor: int

    @property
    def nodes(self) -> int:
        """Each node also runs an instance of the service `big`."""
        return 200 * self.factor

    @property
    def services(self) -> int:
        """There are as many policies, sessions, and config entries of two kinds."""
        return 100 * self.factor

    @property
    def keys(self) -> int:
        return 1000 * self.factor

    @property
    def tokens(self) -> int:
        return 500 * self.factor

    @property
    def few(self) -> int:
        """The number of roles, prepared queries, peerings, and of the agent's own services."""
        return 10 * self.factor


def identifier(number: int) -> str:
    return str(uuid.UUID(int=number + 1000, version=4))


def node(number: int, version: int = 0) -> dict[str, object]:
    """Returns the fields of a node. Ten nodes share a rack, and a tenth of them a zone."""
    meta = {"rack": f"r{number // 10}", "zone": f"z{number % 10}", "version": str(version)}
    return {"Node": f"n{number}", "Address": f"10.1.{number >> 8}.{number & 255}", "Meta": meta}


def instance(name: str, version: int = 0) -> dict[str, object]:
    return {"Service": name, "ID": name, "Port": 80, "Tags": ["a", "b"],
            "Meta": {"version": str(version)}, "Weights": {"Passing": 1, "Warning": 1}}  # fmt: skip


def sidecar(name: str, upstreams: Iterable[str], version: int = 0) -> dict[str, object]:
    binds = [{"DestinationName": to, "LocalBindPort": 9000 + n} for n, to in enumerate(upstreams)]
    proxy = {"DestinationServiceName": name, "Upstreams": binds}
    return instance(f"{name}-proxy", version) | {"Kind": "connect-proxy", "Proxy": proxy}


def check(
    node_number: int, service: str, status: str = "passing", output: str = ""
) -> TxnOperation:
    """Returns the operation of a transaction that sets a check."""
    row = {"Node": f"n{node_number}", "CheckID": service, "Name": service, "ServiceID": service,
           "Status": status, "Output": output}  # fmt: skip
    return {"Check": {"Verb": "set", "Check": row}}


def defaults(name: str, version: int = 0) -> dict[str, object]:
    meta = {"version": str(version)}
    return {"Kind": "service-defaults", "Name": name, "Protocol": "http", "Meta": meta}


def query(name: str, service: str) -> dict[str, object]:
    return {"Name": name, "Service": {"Service": service}}


def agent_service(name: str, version: int = 0) -> dict[str, object]:
    ttl = {"TTL": "24h", "Status": "passing"}
    return {"Name": name, "Port": 80, "Meta": {"version": str(version)}, "Check": ttl}


def peering(name: str) -> dict[str, object]:
    return {"PeerName": name, "ServerExternalAddresses": ["127.0.0.1:1"]}


def session_on(node_number: int) -> dict[str, object]:
    return {"Node": f"n{node_number}", "NodeChecks": [], "TTL": "3600s"}


@cache
def issuer() -> Issuer:
    """Returns the signer of the JWTs that the auth method `pods` accepts."""
    return Issuer()


def fill(host: str, size: Size) -> None:
    """Writes the data. Raises SystemExit or OSError."""
    write_policy(host, "operator", _RULES)
    put(host, "/v1/acl/token", {"SecretID": OPERATOR, "Policies": [{"Name": "operator"}]})
    put(host, "/v1/agent/token/default", {"Token": OPERATOR})  # DNS uses it
    config = issuer().config() | {"JWTSupportedAlgs": ["ES256"]}
    put(host, "/v1/acl/auth-method", {"Name": "pods", "Type": "jwt", "Config": config})
    rule = {"AuthMethod": "pods", "BindType": "service", "BindName": "${value.name}"}
    put(host, "/v1/acl/binding-rule", rule)
    transact(host, [*_catalog(size), *_keys(size), *_checks(size)])
    for writes in (_independent_rows(size), _linking_rows(size)):
        uvloop.run(_write_all(host, writes))


def _instances(size: Size) -> list[tuple[int, dict[str, object]]]:
    """Returns each instance with the number of its node."""
    placed = [(number, instance("big")) for number in range(size.nodes)]
    for service in range(size.services):
        name = f"s{service}"
        upstreams = (f"s{(service + step) % size.services}" for step in (1, 2, 3))
        rows = [*[instance(name)] * INSTANCES, sidecar(name, upstreams)]
        placed += [((service * INSTANCES + n) % size.nodes, row) for n, row in enumerate(rows)]
    return placed


def _catalog(size: Size) -> Iterator[TxnOperation]:
    for number in range(size.nodes):
        yield {"Node": {"Verb": "set", "Node": node(number)}}
    for number, row in _instances(size):
        yield {"Service": {"Verb": "set", "Node": f"n{number}", "Service": row}}


def _checks(size: Size) -> Iterator[TxnOperation]:
    """One check in a thousand is critical, starting with that of `s0` on `n0`."""
    for position, (number, row) in enumerate(_instances(size)):
        is_critical = position % 1000 == size.nodes % 1000
        yield check(number, str(row["ID"]), "critical" if is_critical else "passing")


def _keys(size: Size) -> Iterator[TxnOperation]:
    for number in range(size.keys):
        key = f"app/{number // 10}/k{number % 10}"
        yield {"KV": {"Verb": "set", "Key": key, "Value": "dmFsdWUh" * 5}}


def _independent_rows(size: Size) -> Iterator[Write]:
    for number in range(size.services):
        name = f"s{number}"
        callers = (f"s{(number - step) % size.services}" for step in range(1, SOURCES + 1))
        sources = [{"Name": caller, "Action": "allow"} for caller in callers]
        rules = f'service "{name}" {{ policy = "write" }}\nkey_prefix "app/{number}/" {{ policy = "read" }}'
        yield "PUT", "/v1/config", defaults(name)
        yield "PUT", "/v1/config", {"Kind": "service-intentions", "Name": name, "Sources": sources}
        yield "PUT", "/v1/acl/policy", {"Name": f"p{number}", "Rules": rules}
        yield "PUT", "/v1/session/create", session_on(number)
    for number in range(size.few):
        yield "POST", "/v1/query", query(f"q{number}", f"s{number}")
        yield "PUT", "/v1/agent/service/register", agent_service(f"local{number}")
        yield "POST", "/v1/peering/token", peering(f"peer{number}")
    yield "POST", "/v1/query", query("big", "big")


def _linking_rows(size: Size) -> Iterator[Write]:
    for number in range(size.few):
        yield "PUT", "/v1/acl/role", {"Name": f"r{number}", "Policies": [{"Name": f"p{number}"}]}
    for number in range(size.tokens):
        links = [{"Name": f"p{number % size.services}"}]
        yield "PUT", "/v1/acl/token", {"AccessorID": identifier(number), "Policies": links}


async def _write_all(host: str, writes: Iterator[Write]) -> None:
    async def write() -> None:
        async with session(host, beside.MASTER) as http:
            for method, path, body in writes:
                await http.request(method, path, body)

    await asyncio.gather(*(write() for _ in range(WRITERS)))
