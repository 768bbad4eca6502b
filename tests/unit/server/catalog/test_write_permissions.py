"""A write needs the permissions to all that it changes, whatever the request calls it."""

import asyncio
from copy import replace
from typing import Any

import pytest

from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.identities import service_policy
from proconsul.domain.acl.types import ACLServiceIdentity
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import PermissionDeniedError, UnknownCheckError, UnknownServiceError
from proconsul.domain.kv import txn
from proconsul.domain.kv import types as kv
from proconsul.domain.kv.session import Session
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Method
from proconsul.server.reads import RequestError
from proconsul.util.steps import run_to_completion
from tests.support.blocking import run_blocking
from tests.support.configs import changed
from tests.support.endpoint_support import Only, ServerInMemory, authorizer_for, registration

WEB = 'service "web" { policy = "write" }'
SEES_NODES = 'node_prefix "" { policy = "read" }'
DENIED = "Permission denied"


@pytest.fixture
def server() -> ServerInMemory:
    """Node `far` (ID `1...1`) with `db-9` of service db, its check, a check of the node, and `web-1`."""
    server = ServerInMemory()
    server.handle(methods.CATALOG_REGISTER, registration(
        node="far", id="1" * 8 + "-1111-1111-1111-" + "1" * 12,
        service=c.NodeService(id="db-9", service="db"),
        checks=[c.HealthCheck(check_id="service:db-9", status="passing", service_id="db-9"),
                c.HealthCheck(check_id="disk", status="passing")],
    ))  # fmt: skip
    server.handle(methods.CATALOG_REGISTER, registration(
        node="far", skip_node_update=True, service=c.NodeService(id="web-1", service="web")))  # fmt: skip
    return server


def service(verb: str, **fields: Any) -> txn.TxnOp:
    return txn.TxnOp(service=txn.TxnServiceOp(verb, "far", c.NodeService(**fields)))


def check(verb: str, **fields: Any) -> txn.TxnOp:
    return txn.TxnOp(check=txn.TxnCheckOp(verb, c.HealthCheck(node="far", **fields)))


def node(verb: str, **fields: Any) -> txn.TxnOp:
    return txn.TxnOp(node=txn.TxnNodeOp(verb, c.Node(**fields)))


def key(verb: str, name: str) -> txn.TxnOp:
    return txn.TxnOp(kv=txn.TxnKVOp(verb, kv.DirEntry(key=name)))


def applied(server: ServerInMemory, permissions: Authorizer, *ops: txn.TxnOp) -> Any:
    handler = server.table[methods.TXN_APPLY].handler
    return run_blocking(handler(txn.TxnRequest(ops=list(ops)), Call(permissions, None)))  # type: ignore[arg-type]


def read(server: ServerInMemory, permissions: Authorizer, *ops: txn.TxnOp) -> Any:
    handler = server.table[methods.TXN_READ].handler
    return run_blocking(handler(txn.TxnReadRequest(ops=list(ops)), Call(permissions, None)))  # type: ignore[arg-type]


def store_entry(server: ServerInMemory, command: ConfigEntryRequest) -> None:
    run_blocking(server.apply(MessageType.CONFIG_ENTRY, command))


def _of_service(name: str) -> o.ServiceSpecificRequest:
    return o.ServiceSpecificRequest(service_name=name)


def _of_node(name: str) -> o.NodeSpecificRequest:
    return o.NodeSpecificRequest(node=name)


def errors_of(response: Any) -> list[tuple[int, str]]:
    return [(error.op_index, error.what) for error in response.errors or ()]


PROXY = {"id": "p", "service": "web", "kind": c.CONNECT_PROXY, "port": 1}
TAKEN_OVER = [
    service("delete", id="db-9", service="web"),
    service("delete-cas", id="db-9", service="web", modify_index=11),
    service("set", id="db-9", service="web"),
    service("cas", id="db-9", service="web", modify_index=11),
    service("set", id="DB-9", service="web"),
    service("set", **PROXY, proxy=c.ConnectProxyConfig(destination_service_name="db")),
    check("delete", check_id="service:db-9", service_id="web-1", service_name="web"),
    check("set", check_id="service:db-9", service_id="web-1", service_name="web"),
    check("set", check_id="SERVICE:db-9", service_id="web-1", service_name="web"),
    check("set", check_id="disk", service_id="web-1", service_name="web"),
    check("set", check_id="new", service_id="db-9", service_name="web"),
]


@pytest.mark.parametrize("op", TAKEN_OVER)
def test_a_transaction_changes_nothing_that_belongs_to_another_service(
    server: ServerInMemory, op: txn.TxnOp
) -> None:
    before = run_to_completion(server.store.catalog.node_dump()).value
    [(_, error)] = errors_of(applied(server, authorizer_for(WEB), op))
    assert error.startswith(DENIED)
    assert run_to_completion(server.store.catalog.node_dump()).value == before


def test_a_transaction_changes_what_belongs_to_its_service(server: ServerInMemory) -> None:
    ops = [
        service("set", id="web-1", service="web", port=80),
        check("set", check_id="up", service_id="web-1", service_name="web", status="passing"),
        check("delete", check_id="up", service_id="web-1", service_name="web"),
        service("set", id="web-2", service="web"),
        service("get", id="web-2"),
        service("delete", id="web-1", service="web"),
    ]
    assert errors_of(applied(server, authorizer_for(WEB), *ops)) == []
    assert server.store.catalog.instance("far", "web-1") is None


ID = "1" * 8 + "-1111-1111-1111-" + "1" * 12


def test_a_node_id_is_not_taken_from_a_node_that_the_caller_may_not_write(
    server: ServerInMemory,
) -> None:
    permissions = authorizer_for('node "mine" { policy = "write" }')
    taken = node("set", node="mine", address="10.0.0.9", id=ID)
    assert errors_of(applied(server, permissions, taken)) == [(0, DENIED)]
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.CATALOG_REGISTER, registration(node="mine", id=ID), permissions)
    assert server.store.catalog.node("far").value is not None


@pytest.mark.parametrize(
    "fields",
    [
        {"check_id": "service:db-9", "service_id": "web-1"},
        {"check_id": "Service:DB-9", "service_id": "web-1"},
        {"check_id": "disk", "service_id": "web-1"},
        {"check_id": "serfHealth", "service_id": "web-1"},
        {"check_id": "_service_maintenance:db-9", "service_id": "web-1"},
    ],
)
def test_a_registration_takes_no_check_from_another_service_or_from_the_node(
    server: ServerInMemory, fields: dict[str, str]
) -> None:
    request = registration(
        node="far",
        skip_node_update=True,
        service=c.NodeService(id="web-1", service="web"),
        checks=[c.HealthCheck(**fields)],  # type: ignore[arg-type]
    )
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.CATALOG_REGISTER, request, authorizer_for(WEB))


def test_an_id_in_other_letters_is_the_same_service(server: ServerInMemory) -> None:
    taken = c.NodeService(id="DB-9", service="web")
    request = registration(node="far", skip_node_update=True, service=taken)
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.CATALOG_REGISTER, request, authorizer_for(WEB))


def test_nobody_adds_instances_to_a_service_by_writing_its_name_in_other_letters(
    server: ServerInMemory,
) -> None:
    all_but_db = authorizer_for(
        'service_prefix "" { policy = "write" } service "db" { policy = "deny" }'
    )
    for fields in (
        {"service": "DB"},
        {"service": "x", "kind": c.CONNECT_PROXY, "port": 1,
         "proxy": c.ConnectProxyConfig(destination_service_name="Db")},
    ):  # fmt: skip
        added = c.NodeService(id="new", **fields)  # type: ignore[arg-type]
        request = registration(node="far", skip_node_update=True, service=added)
        with pytest.raises(PermissionDeniedError):
            server.handle(methods.CATALOG_REGISTER, request, all_but_db)


def test_a_node_in_other_letters_is_the_same_node(server: ServerInMemory) -> None:
    permissions = authorizer_for('node "FAR" { policy = "write" }')
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.CATALOG_DEREGISTER, c.DeregisterRequest(node="FAR"), permissions)


# --- what exists is not revealed


@pytest.mark.parametrize("operation", [applied, read])
def test_a_transaction_does_not_reveal_whether_a_hidden_row_exists(
    server: ServerInMemory, operation: Any
) -> None:
    server.handle(methods.KVS_APPLY, kv.KVSRequest(op=kv.KV_SET, dir_ent=kv.DirEntry(key="secret")))
    pairs = [
        (key("get", "secret"), key("get", "none")),
        (key("check-index", "secret"), key("check-index", "none")),
        (key("check-not-exists", "secret"), key("check-not-exists", "none")),
        (node("get", node="far"), node("get", node="none")),
        (service("get", id="db-9"), service("get", id="none")),
        (check("get", check_id="disk"), check("get", check_id="none")),
    ]
    for there, missing in pairs:
        found = operation(server, authorizer_for(""), there)
        lacking = operation(server, authorizer_for(""), missing)
        assert found.results == lacking.results
        assert str(found.errors).replace("secret", "none") == str(lacking.errors)


def test_hidden_services_of_a_visible_node_are_reported_as_missing(
    server: ServerInMemory,
) -> None:
    response = read(
        server, authorizer_for(SEES_NODES), service("get", id="db-9"), service("get", id="none")
    )
    assert errors_of(response) == [
        (0, 'service "db-9" on node "far" doesn\'t exist'),
        (1, 'service "none" on node "far" doesn\'t exist'),
    ]


def test_errors_keep_their_places_beside_reads_that_show_nothing(server: ServerInMemory) -> None:
    permissions = authorizer_for('key "mine" { policy = "write" }')
    response = applied(server, permissions, key("get", "secret"), key("get", "mine"))
    assert errors_of(response) == [(1, 'key "mine" doesn\'t exist')]


@pytest.mark.parametrize("wanted", [{"service_id": "%s"}, {"check_id": "service:%s"}])
def test_a_deregistration_does_not_reveal_what_exists(
    server: ServerInMemory, wanted: dict[str, str]
) -> None:
    def respond(permissions: str, name: str) -> str:
        fields = {field: text % name for field, text in wanted.items()}
        request = c.DeregisterRequest(node="far", **fields)  # type: ignore[arg-type]
        with pytest.raises(
            (PermissionDeniedError, UnknownServiceError, UnknownCheckError)
        ) as caught:
            server.handle(methods.CATALOG_DEREGISTER, request, authorizer_for(permissions))
        return str(caught.value).replace(name, "*")

    assert respond(SEES_NODES, "db-9") == respond(SEES_NODES, "none") == DENIED
    assert respond(WEB, "none") != DENIED  # who may register would find out anyway


# --- nor do indexes tell


def _kv(server: ServerInMemory, key: str) -> None:
    server.handle(methods.KVS_APPLY, kv.KVSRequest(op=kv.KV_SET, dir_ent=kv.DirEntry(key=key)))


@pytest.mark.parametrize(
    ("method", "hidden", "missing"),
    [
        (methods.KVS_LIST, kv.KeyRequest(key="secret/"), kv.KeyRequest(key="none/")),
        (
            methods.KVS_LIST_KEYS,
            kv.KeyListRequest(prefix="secret/"),
            kv.KeyListRequest(prefix="none/"),
        ),
        (methods.CATALOG_SERVICE_NODES, _of_service("db"), _of_service("none")),
        (methods.HEALTH_SERVICE_NODES, _of_service("db"), _of_service("none")),
        (methods.HEALTH_SERVICE_CHECKS, _of_service("db"), _of_service("none")),
        (methods.CATALOG_NODE_SERVICES, _of_node("far"), _of_node("none")),
        (methods.CATALOG_NODE_SERVICE_LIST, _of_node("far"), _of_node("none")),
        (methods.INTERNAL_NODE_INFO, _of_node("far"), _of_node("none")),
        (methods.HEALTH_NODE_CHECKS, _of_node("far"), _of_node("none")),
    ],
)
def test_a_hidden_row_has_the_index_of_a_missing_one(
    server: ServerInMemory, method: Method, hidden: Any, missing: Any
) -> None:
    _kv(server, "secret/a")
    _kv(server, "other")
    for permissions in (
        authorizer_for(""),
        authorizer_for('key "mine" { policy = "read" } service "mine" { policy = "read" }'),
    ):
        assert server.handle(method, hidden, permissions) == server.handle(
            method, missing, permissions
        )


async def test_a_change_of_hidden_keys_wakes_nobody(server: ServerInMemory) -> None:
    permissions = authorizer_for('key_prefix "a/open/" { policy = "read" }')
    for key in ("a/open/1", "a/secret/1"):
        _kv(server, key)
    endpoint = server.table[methods.KVS_LIST]
    call = Call(permissions, None)
    first = await endpoint.handler(kv.KeyRequest(key="a/"), call)
    request = kv.KeyRequest(key="a/", min_query_index=first.index, max_query_time_ns=30_000_000_000)
    waiting = asyncio.ensure_future(endpoint.handler(request, call))
    for key, ends in (("a/secret/2", False), ("a/open/2", True)):
        entry = kv.DirEntry(key=key)
        await server.apply(MessageType.KVS, kv.KVSRequest(op=kv.KV_SET, dir_ent=entry))
        for _ in range(50):
            await asyncio.sleep(0)
        assert waiting.done() is ends


def test_the_checks_of_a_registration_do_not_repeat_the_same_request(
    server: ServerInMemory,
) -> None:
    requests: list[str] = []

    class Counting(Only):
        def node_write(self, name: str) -> bool:
            requests.append(name)
            return True

    checks = [c.HealthCheck(check_id=f"c{number}") for number in range(1024)]
    for _ in range(2):
        server.handle(methods.CATALOG_REGISTER, registration(checks=checks), Counting())
    assert len(requests) == 2
    assert server.store.catalog.check("ok-node", "c1023") is not None


SEES_ALL = SEES_NODES + ' service_prefix "" { policy = "read" } '
SEES_AGENTS = ' agent_prefix "" { policy = "read" } '


def _identity(name: str) -> str:
    return service_policy(ACLServiceIdentity(name)).rules


def _gateway(name: str, service_id: str = "new", kind: str = c.MESH_GATEWAY) -> c.RegisterRequest:
    row = c.NodeService(kind=kind, id=service_id, service=name, port=8443)
    return registration(node="far", skip_node_update=True, service=row)


@pytest.mark.parametrize(
    ("name", "service_id", "rules"),
    [
        ("web", "new", WEB),
        ("web", "web-1", WEB),
        ("web", "mesh-gateway", _identity("web") + SEES_AGENTS),
        ("web", "new", WEB + ' operator = "write" mesh = "read"'),
        ("web-mesh-gateway", "new", SEES_ALL + 'service_prefix "web" { policy = "write" }'),
        ("gateway", "new", 'service "gateway" { policy = "write" }'),
        ("gateway", "new", _identity("gateway")),
        ("gateway-sidecar-proxy", "new", _identity("gateway")),
    ],
)
def test_an_application_cannot_become_a_mesh_gateway(
    server: ServerInMemory, name: str, service_id: str, rules: str
) -> None:
    server.handle(methods.CATALOG_REGISTER, _gateway("real", "real"))
    with pytest.raises(PermissionDeniedError, match="Missing mesh:write"):
        server.handle(methods.CATALOG_REGISTER, _gateway(name, service_id), authorizer_for(rules))
    for verb in ("set", "cas"):
        op = service(verb, kind=c.MESH_GATEWAY, id=service_id, service=name, port=8443)
        assert "Missing mesh:write" in applied(server, authorizer_for(rules), op).errors[0].what


@pytest.mark.parametrize(
    ("name", "rules"),
    [
        ("web", WEB + ' mesh = "write"'),
        ("web", WEB + ' operator = "write"'),
        ("mesh-gateway", _identity("mesh-gateway")),
        ("gateway", SEES_ALL + 'service "gateway" { policy = "write" }'),
        (
            "gateway-primary",
            SEES_ALL + SEES_AGENTS + 'service_prefix "gateway" { policy = "write" }',
        ),
        ("migrated", 'service "migrated" { policy = "write" }'),
    ],
)
def test_gateways_of_the_guides_and_of_a_migrated_catalog_register(
    server: ServerInMemory, name: str, rules: str
) -> None:
    server.handle(methods.CATALOG_REGISTER, _gateway("migrated", "old"))
    server.handle(methods.CATALOG_REGISTER, _gateway(name), authorizer_for(rules))
    assert server.store.catalog.count_of_kind(c.MESH_GATEWAY) == 2


def test_another_spelling_of_the_kind_is_refused(server: ServerInMemory) -> None:
    with pytest.raises(RequestError, match="is unknown"):
        server.handle(
            methods.CATALOG_REGISTER, _gateway("web", kind="Mesh-Gateway"), authorizer_for(WEB)
        )


WRITES_FAR = 'node "far" { policy = "write" }'


def is_registered(server: ServerInMemory, rules: str, request: c.RegisterRequest) -> bool:
    try:
        server.handle(methods.CATALOG_REGISTER, request, authorizer_for(rules))
    except PermissionDeniedError:
        return False
    return True


@pytest.mark.parametrize(
    ("rules", "fields", "is_allowed"),
    [
        (WRITES_FAR, {}, True),
        (WEB, {}, False),
        (WRITES_FAR, {"skip_node_update": False}, False),
        (WRITES_FAR + WEB, {"service": c.NodeService(id="web-1", service="web")}, False),
    ],
)
def test_the_token_of_a_node_may_report_only_the_result_of_a_services_check(
    server: ServerInMemory, rules: str, fields: dict[str, Any], is_allowed: bool
) -> None:
    result = c.HealthCheck(check_id="service:db-9", status="critical", service_id="db-9")
    request = registration(node="far", skip_node_update=True, check=result)
    assert is_registered(server, rules, replace(request, **fields)) == is_allowed


@pytest.mark.parametrize(
    "fields",
    [
        {"locality": c.Locality("eu")},
        {"tagged_addresses": {"wan": "10.9.9.9"}},
        {"node_meta": {"a": "b"}},
    ],
)
def test_a_service_may_repeat_its_node_but_not_change_it(fields: dict[str, Any]) -> None:
    server = ServerInMemory()
    plain = registration(service=c.NodeService(service="web"))
    server.handle(methods.CATALOG_REGISTER, plain)
    assert not is_registered(server, WEB, replace(plain, **fields))
    server.handle(methods.CATALOG_REGISTER, replace(plain, **fields))
    assert is_registered(server, WEB, replace(plain, **fields))
    assert not is_registered(server, WEB, plain)


def test_another_spelling_of_a_node_needs_the_permission_for_both(server: ServerInMemory) -> None:
    upper = 'node "FAR" { policy = "write" }'
    request = registration(node="FAR", id=ID)
    assert not is_registered(server, upper, request)
    assert is_registered(server, upper + WRITES_FAR, request)


@pytest.mark.parametrize("op", [node("get", node="far"), check("get", check_id="disk")])
def test_a_transaction_does_not_show_the_rows_of_a_hidden_node(
    server: ServerInMemory, op: txn.TxnOp
) -> None:
    assert read(server, authorizer_for(SEES_NODES), op).results
    assert not read(server, authorizer_for(WEB), op).results


def test_a_hidden_check_is_reported_as_missing(server: ServerInMemory) -> None:
    assert errors_of(
        read(server, authorizer_for(SEES_NODES), check("get", check_id="service:db-9"))
    )


def test_a_transaction_may_check_and_read_a_service_that_it_creates(server: ServerInMemory) -> None:
    ops = (
        service("set", id="web-2", service="web"),
        check("set", check_id="new", service_id="web-2", service_name="web", status="passing"),
        check("get", check_id="new"),
    )
    response = applied(server, authorizer_for(WEB), *ops)
    assert (errors_of(response), len(response.results)) == ([], 3)


@pytest.mark.parametrize("has_managed_ca", [False, True])
def test_announcing_a_server_needs_the_node_only_with_the_managed_ca(
    server: ServerInMemory, has_managed_ca: bool
) -> None:
    server.config = changed(server.config, agent_ca_enabled=has_managed_ca)
    request = registration(
        node="far", skip_node_update=True, service=c.NodeService(service="consul")
    )
    rules = 'service "consul" { policy = "write" }'
    assert is_registered(server, rules, request) != has_managed_ca


@pytest.mark.parametrize("configured", ["edge", "other"])
def test_a_gateway_may_repeat_the_raw_settings_of_its_own_service_defaults(
    server: ServerInMemory, configured: str
) -> None:
    upstreams = {"Defaults": {"EnvoyClusterJSON": "{}"}}
    entry = from_map({"Kind": "service-defaults", "Name": configured, "UpstreamConfig": upstreams})
    store_entry(server, ConfigEntryRequest(op="upsert", datacenter="dc1", entry=entry))
    proxy = c.ConnectProxyConfig(config={"envoy_cluster_json": "{}"})
    gateway = c.NodeService(service="edge", kind=c.INGRESS_GATEWAY, port=1, proxy=proxy)
    request = registration(node="far", skip_node_update=True, service=gateway)
    rules = 'service "edge" { policy = "write" }'
    assert is_registered(server, rules, request) == (configured == "edge")


def test_a_read_by_id_cannot_tell_a_hidden_node_from_a_missing_one(server: ServerInMemory) -> None:
    near = authorizer_for('node "near" { policy = "read" }')
    hidden, missing = (
        read(server, near, node("get", node="near", id=node_id))
        for node_id in (ID, ID.replace("1", "2"))
    )
    assert errors_of(hidden) == errors_of(missing) != []


def test_deleting_a_missing_session_needs_the_permission_for_the_named_node(
    server: ServerInMemory,
) -> None:
    op = txn.TxnOp(session=txn.TxnSessionOp("delete", Session(id=ID, node="far")))
    assert DENIED in str(errors_of(applied(server, authorizer_for(WEB), op)))
    allowed = authorizer_for('session "far" { policy = "write" }')
    assert DENIED not in str(errors_of(applied(server, allowed, op)))
