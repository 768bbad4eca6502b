"""The operations of the HTTP API, by the areas of its OpenAPI description."""

import asyncio
from collections.abc import Callable
from functools import partial
from urllib.parse import quote

import uvloop

from bench.http_session import session
from bench.operations import state
from bench.operations.operation import OPERATOR, Operation, Sample, Step, delete, get, put, send
from bench.operations.state import Size

_slow = partial(Operation, samples=5)
_paced = partial(Operation, is_paced=True)


def _transaction(operations: Callable[[int], object]) -> Step:
    return put("/v1/txn", lambda n: [operations(n)])


def _set_service(row: Callable[[int], object]) -> Step:
    return _transaction(lambda n: {"Service": {"Verb": "set", "Node": "n0", "Service": row(n)}})


def _filter(expression: str) -> str:
    return f"filter={quote(expression)}"


change_key = put("/v1/kv/app/0/k0?flags={n}", b"value")
change_node = _transaction(lambda n: {"Node": {"Verb": "set", "Node": state.node(0, n)}})
change_instance = _set_service(lambda n: state.instance("s0", n))
change_check = _transaction(lambda n: state.check(0, "s0", "critical", str(n)))
change_big = _transaction(lambda n: state.check(1, "big", "passing", str(n)))
change_entry = put("/v1/config", lambda n: state.defaults("s0", n))
change_intention = put(
    "/v1/connect/intentions/exact?source=s1&destination=s0",
    lambda n: {"Action": "allow", "Description": str(n)},
)
change_token = put(
    f"/v1/acl/token/{state.identifier(0)}",
    lambda n: {"Description": str(n), "Policies": [{"Name": "p0"}]},
)
_change_sidecar = _set_service(lambda n: state.sidecar("s0", ["s1"], n))
_change_local = put("/v1/agent/service/register", lambda n: state.agent_service("local0", n))
_create_session = put("/v1/session/create", state.session_on(0))
_create_query = send("POST", "/v1/query", lambda n: state.query(f"new{n}", "s0"))
_create_peering = send("POST", "/v1/peering/token", lambda n: state.peering(f"new{n}"))
_register = put(
    "/v1/catalog/register",
    lambda n: {"Node": "extra", "Address": "10.2.0.1", "Service": state.instance("extra", n)},
)


def acl(size: Size) -> list[Operation]:
    def policy(rules: int, number: int) -> object:
        lines = (f'key_prefix "{number}/{n}/" {{ policy = "read" }}' for n in range(rules))
        return {"Name": f"new{number}", "Rules": "\n".join(lines)}

    def token_with_large_policy(sample: Sample) -> bytes:
        put("/v1/acl/policy", partial(policy, size.services))(sample)
        return put("/v1/acl/token", lambda n: {"Policies": [{"Name": f"new{n}"}]})(sample)

    def wide_token(number: int) -> object:
        names = (f"p{(number + n) % size.services}" for n in range(size.few))
        return {"Policies": [{"Name": name} for name in names]}

    def login(number: int) -> object:
        return {"AuthMethod": "pods", "BearerToken": state.issuer().sign(sub=f"s{number}")}

    create_token = put("/v1/acl/token", {"Policies": [{"Name": "p0"}]})
    create_policy = put("/v1/acl/policy", partial(policy, 3))
    create_role = put("/v1/acl/role", lambda n: {"Name": f"new{n}", "Policies": [{"Name": "p0"}]})
    first_use = send("GET", "/v1/catalog/service/none", token="{made[SecretID]}")
    return [
        _slow("list tokens", get("/v1/acl/tokens"), change_token),
        Operation("list the tokens of a policy", get("/v1/acl/tokens?policy={made[Policies][0][ID]}"),
                  change_token),
        Operation("read a token", get(f"/v1/acl/token/{state.identifier(0)}"), change_token),
        Operation("read the own token", send("GET", "/v1/acl/token/self", token="{made[SecretID]}"),
                  create_token),
        Operation("create a token", create_token),
        Operation("update a token", change_token),
        Operation("delete a token", delete("/v1/acl/token/{made[AccessorID]}"), create_token),
        Operation("first use of a token", first_use, create_token),
        Operation("first use of a token with 10 or 100 policies", first_use,
                  put("/v1/acl/token", wide_token)),
        _slow("first use of a policy with 100 or 1,000 rules", first_use, token_with_large_policy),
        _slow("list policies", get("/v1/acl/policies"), create_policy),
        Operation("read a policy", get("/v1/acl/policy/name/new{n}"), create_policy),
        Operation("create a policy", create_policy),
        Operation("delete a policy", delete("/v1/acl/policy/{made[ID]}"), create_policy),
        Operation("list roles", get("/v1/acl/roles"), create_role),
        Operation("create a role", create_role),
        Operation("log in with a JWT", send("POST", "/v1/acl/login", login, token="")),
    ]  # fmt: skip


def agent(_: Size) -> list[Operation]:
    update_check = put(
        "/v1/agent/check/update/service:local0", lambda n: {"Status": "passing", "Output": str(n)}
    )
    register = put("/v1/agent/service/register", lambda n: state.agent_service(f"new{n}"))
    fire = put("/v1/event/fire/deploy", b"now")
    return [
        Operation("describe the agent", get("/v1/agent/self")),
        Operation("list members", get("/v1/agent/members")),
        Operation("read metrics", get("/v1/agent/metrics")),
        Operation("list the agent's services", get("/v1/agent/services"), _change_local),
        Operation("read a service of the agent", get("/v1/agent/service/local0"), _change_local),
        Operation("list the agent's checks", get("/v1/agent/checks"), update_check),
        Operation("health at the agent", get("/v1/agent/health/service/name/local0"), update_check),
        Operation("update a TTL check", update_check),
        Operation("register with the agent", _change_local, samples=5, window_s=0.1),
        Operation("deregister from the agent", put("/v1/agent/service/deregister/new{n}"), register,
                  samples=5, window_s=0.1),
        Operation("fire an event", fire),
        Operation("list events", get("/v1/event/list"), fire),
    ]  # fmt: skip


def catalog(_: Size) -> list[Operation]:
    deregister = put("/v1/catalog/deregister", {"Node": "extra", "ServiceID": "extra"})
    coordinate = {"Vec": [0.001] * 8, "Error": 1.5, "Adjustment": 0, "Height": 1e-5}
    return [
        Operation("health of a service", get("/v1/health/service/s0"), change_check),
        Operation("health by tag, passing", get("/v1/health/service/s0?passing&tag=a"), change_check),
        _slow("health of the big service", get("/v1/health/service/big"), change_big),
        _slow("health of the big service, filtered",
              get(f"/v1/health/service/big?{_filter('Node.Meta.rack == r0')}"), change_big),
        Operation("health of a service's proxies", get("/v1/health/connect/s0"), _change_sidecar),
        Operation("checks of a service", get("/v1/health/checks/s0"), change_check),
        Operation("checks of a node", get("/v1/health/node/n0"), change_check),
        Operation("critical checks", get("/v1/health/state/critical"), change_check),
        _slow("all checks", get("/v1/health/state/any"), change_check),
        _slow("all checks, filtered", get(f"/v1/health/state/any?{_filter('ServiceName == s0')}"),
              change_check),
        _slow("list nodes", get("/v1/catalog/nodes"), change_node),
        Operation("nodes by `node-meta`", get("/v1/catalog/nodes?node-meta=rack:r0"), change_node),
        Operation("a tenth of the nodes by `node-meta`", get("/v1/catalog/nodes?node-meta=zone:z0"),
                  change_node),
        Operation("nodes, filtered", get(f"/v1/catalog/nodes?{_filter('Meta.rack == r0')}"), change_node),
        _slow("list services", get("/v1/catalog/services"), change_instance),
        Operation("services by `node-meta`", get("/v1/catalog/services?node-meta=rack:r0"), change_instance),
        Operation("instances of a service", get("/v1/catalog/service/s0"), change_instance),
        _slow("instances of the big service", get("/v1/catalog/service/big"), change_node),
        Operation("services of a node", get("/v1/catalog/node/n0"), change_instance),
        Operation("list datacenters", get("/v1/catalog/datacenters")),
        Operation("register in the catalog", _register),
        Operation("deregister from the catalog", deregister, _register),
        Operation("change a check", change_check),
        _paced("register a sidecar, once a second", _change_sidecar),
        Operation("create a prepared query", _create_query),
        Operation("list prepared queries", get("/v1/query"), _create_query),
        Operation("run a prepared query", get("/v1/query/q0/execute"), change_check),
        _slow("run a prepared query for three of the big service", get("/v1/query/big/execute?limit=3"),
              change_big),
        Operation("list coordinates", get("/v1/coordinate/nodes"), change_node),
        Operation("update a coordinate", put("/v1/coordinate/update", {"Node": "n0", "Coord": coordinate})),
    ]  # fmt: skip


def federation(_: Size) -> list[Operation]:
    own = partial(Operation, change=change_check, samples=5, in_consul=False)
    return [
        Operation("list federation states", get("/v1/internal/federation-states"), change_check),
        Operation("list mesh gateways", get("/v1/internal/federation-states/mesh-gateways"), change_check),
        own("status of the federation", get("/v1/internal/federation-status")),
        own("findings", get("/v1/internal/federation/findings")),
        own("services of all datacenters", get("/v1/internal/federation/services")),
        own("calls between services", get("/v1/internal/federation/calls")),
    ]  # fmt: skip


def kv(_: Size) -> list[Operation]:
    def many(verb: str) -> Step:
        keys = [f"app/{number}/k0" for number in range(64)]
        return put(
            "/v1/txn", lambda n: [{"KV": {"Verb": verb, "Key": k, "Flags": n}} for k in keys]
        )

    return [
        Operation("read a key", get("/v1/kv/app/0/k0"), change_key),
        Operation("read a key, consistently", get("/v1/kv/app/0/k0?consistent"), change_key),
        Operation("read ten keys", get("/v1/kv/app/0/?recurse"), change_key),
        _slow("read all keys", get("/v1/kv/app/?recurse"), change_key),
        _slow("list all keys", get("/v1/kv/app/?keys"), change_key),
        _slow("list folders", get("/v1/kv/app/?keys&separator=/"), change_key),
        Operation("write a key", change_key),
        Operation("write 100 kB", put("/v1/kv/large?flags={n}", bytes(100_000))),
        Operation("delete a key", delete("/v1/kv/new{n}"), put("/v1/kv/new{n}", b"value")),
        Operation("write 64 keys in a transaction", many("set")),
        Operation("read 64 keys in a transaction", many("get"), change_key),
        Operation("create a session", _create_session),
        Operation("renew a session", put("/v1/session/renew/{made[ID]}"), _create_session),
        Operation("acquire a lock", put("/v1/kv/lock{n}?acquire={made[ID]}", b""), _create_session),
        Operation("destroy a session", put("/v1/session/destroy/{made[ID]}"), _create_session),
        _slow("list sessions", get("/v1/session/list"), _create_session),
    ]  # fmt: skip


def mesh(size: Size) -> list[Operation]:
    def leaves(sample: Sample) -> bytes:
        names = (f"leaf{sample.number}-{n}" for n in range(5 * size.few))

        async def fetch() -> None:
            async with session(sample.server.running.host, OPERATOR) as http:
                for name in names:
                    await http.request("GET", f"/v1/agent/connect/ca/leaf/{name}")

        async def fetch_all() -> None:
            await asyncio.gather(*(fetch() for _ in range(state.WRITERS)))

        uvloop.run(fetch_all())
        return b""

    pair = "source=s1&destination=s0"
    caller = "spiffe://11111111-2222-3333-4444-555555555555.consul/ns/default/dc/dc1/svc/s1"
    authorize = send(
        "POST", "/v1/agent/connect/authorize", {"Target": "s0", "ClientCertURI": caller}
    )
    return [
        _slow("list config entries", get("/v1/config/service-defaults"), change_entry),
        Operation("read a config entry", get("/v1/config/service-defaults/s0"), change_entry),
        Operation("write a config entry", change_entry),
        _paced("write a config entry, once a second", change_entry),
        Operation("compile a discovery chain", get("/v1/discovery-chain/s0"), change_entry),
        _slow("list intentions", get("/v1/connect/intentions"), change_intention),
        Operation("read an intention", get(f"/v1/connect/intentions/exact?{pair}"), change_intention),
        Operation("match intentions", get("/v1/connect/intentions/match?by=destination&name=s0"),
                  change_intention),
        Operation("match intentions by source", get("/v1/connect/intentions/match?by=source&name=s1"),
                  change_intention),
        Operation("check an intention", get(f"/v1/connect/intentions/check?{pair}"), change_intention),
        Operation("authorize a connection", authorize, change_intention),
        Operation("write an intention", change_intention),
        _paced("write an intention, once a second", change_intention),
        Operation("read the mesh's roots", get("/v1/connect/ca/roots?wait={n}s")),
        Operation("get a leaf certificate", get("/v1/agent/connect/ca/leaf/leaf{n}")),
        Operation("get 50 or 500 leaf certificates", leaves, samples=3),
    ]  # fmt: skip


def operator(_: Size) -> list[Operation]:
    return [
        Operation("name the leader", get("/v1/status/leader")),
        Operation("Raft's configuration", get("/v1/operator/raft/configuration")),
        Operation("health of the servers", get("/v1/operator/autopilot/health")),
        Operation("count nodes and instances", get("/v1/operator/usage"), _register),
        Operation("save a snapshot", get("/v1/snapshot"), change_key, samples=3),
    ]


def overviews(_: Size) -> list[Operation]:
    return [
        _slow("overview of nodes", get("/v1/internal/ui/nodes"), change_check),
        Operation("overview of one node", get("/v1/internal/ui/node/n0"), change_check),
        _slow("overview of services", get("/v1/internal/ui/services"), change_check),
        Operation("topology of a service", get("/v1/internal/ui/service-topology/s0?kind="), change_check),
        _slow("topology of the big service", get("/v1/internal/ui/service-topology/big?kind="), change_big),
    ]  # fmt: skip


def peering(_: Size) -> list[Operation]:
    return [
        Operation("create a peering token", _create_peering),
        Operation("read a peering", get("/v1/peering/new{n}"), _create_peering),
        Operation("list peerings", get("/v1/peerings"), _create_peering),
    ]


AREAS = (acl, agent, catalog, federation, kv, mesh, operator, overviews, peering)
"""Their names are those of `interfaces.http.routes.AREAS`."""
