"""`Catalog.*`, `Health.*` and `Internal.*` on a state in memory."""

from typing import Any

import pytest

from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation import states as f
from proconsul.domain.kv import types as kv
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.server.reads import RequestError
from proconsul.util.errors import ProconsulError
from tests.support.endpoint_support import ServerInMemory, filled, only_ok, registration

SETTINGS = {"a": [[1, 2, 3]] * 1024}

NODE_ID = "11111111-2222-3333-4444-555555555555"


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"node": ""}, "Must provide node"),
        ({"id": "nope"}, "Bad node ID: uuid string is wrong length"),
        ({"id": "1" * 36}, "Bad node ID: uuid is improperly formatted"),
        (
            {"id": NODE_ID[:-1] + "x"},
            "Bad node ID: encoding/hex: invalid byte: U\\+0078 'x'",
        ),
        ({"address": ""}, "Must provide address if SkipNodeUpdate is not set"),
        ({"service": c.NodeService(id="x")}, "Must provide service name with ID"),
        ({"service": c.NodeService(service="x", address="0.0.0.0")}, "Invalid service address"),
        ({"service": c.NodeService(service="x", address="[::]")}, "Invalid service address"),
        (
            {"service": c.NodeService(service="x", kind=c.MESH_GATEWAY)},
            "1 error occurred:\n\t\\* Port must be non-zero for a mesh-gateway",
        ),
        ({"service": c.NodeService(service="x", kind=c.CONNECT_PROXY)}, "2 errors occurred"),
        (
            {"service": c.NodeService(service="x", meta={"a b": ""})},
            "failed inserting service: Invalid Service Meta for node ok-node and serviceID x",
        ),
        (
            {"check": c.HealthCheck(node="other", check_id="x")},
            'check node "other" does not match node "ok-node"',
        ),
        (
            {"check": c.HealthCheck(check_id="x", service_id="none", status=c.PASSING)},
            "failed inserting check",
        ),
    ],
)
def test_registrations_that_make_no_sense(fields: dict[str, Any], text: str) -> None:
    server = ServerInMemory()
    with pytest.raises(ProconsulError, match=text):
        server.handle(methods.CATALOG_REGISTER, registration(**fields))


@pytest.mark.parametrize("method", [methods.CATALOG_SERVICE_NODES, methods.HEALTH_SERVICE_NODES])
def test_names_that_callers_make_up_are_not_kept(method: Method) -> None:
    """Metrics keep each label, and anybody may ask for services with names of 60 KB."""
    server = ServerInMemory()
    server.handle(
        methods.CATALOG_REGISTER, registration(service=c.NodeService(id="w", service="web"))
    )
    for name in ("web", "WEB", "x" * 60_000, "none"):
        server.handle(method, o.ServiceSpecificRequest(service_name=name))
    metric = f"consul.{method.name.partition('.')[0].lower()}.service.query"
    counters = {(*item["Labels"].values(), item["Count"]) for item in server.metrics.summary()["Counters"]
                if item["Name"] == metric}  # fmt: skip
    assert counters == {("web", 2), (2,)}


def test_registrations_are_completed() -> None:
    server = ServerInMemory()
    definition = c.HealthCheckDefinition(tcp="x:1", interval_ns=1)
    checks = [c.HealthCheck(name="n", definition=definition), c.HealthCheck(check_id="m", type="x")]
    service = c.NodeService(service="web")
    server.handle(
        methods.CATALOG_REGISTER,
        registration(id=NODE_ID, service=service, checks=checks, check=c.HealthCheck(name="last")),
    )
    found = server.handle(methods.HEALTH_NODE_CHECKS, o.NodeSpecificRequest(node="ok-node"))
    rows = {k.check_id: (k.node, k.type) for k in found.health_checks}
    assert rows == {"n": ("ok-node", "tcp"), "m": ("ok-node", "x"), "last": ("ok-node", "")}
    services = server.handle(methods.CATALOG_NODE_SERVICES, o.NodeSpecificRequest(node="ok-node"))
    assert set(services.node_services.services) == {"web"}
    assert (services.index, services.known_leader, services.last_contact_ns) == (11, True, 5)


@pytest.mark.parametrize(
    ("definition", "kind"),
    [
        ({"grpc": "x", "interval_ns": 1}, "grpc"),
        ({"http": "x", "interval_ns": 1}, "http"),
        ({"ttl_ns": 1}, "ttl"),
        ({"tcp": "x", "interval_ns": 1}, "tcp"),
        ({"alias_service": "x"}, "alias"),
        ({"script_args": ["x"], "docker_container_id": "y", "interval_ns": 1}, "docker"),
        ({"script_args": ["x"], "interval_ns": 1}, "script"),
        ({"http": "x"}, ""),
    ],
)
def test_types_of_checks_registered_by_definition(definition: dict[str, Any], kind: str) -> None:
    assert c.HealthCheckDefinition(**definition).kind == kind


@pytest.mark.parametrize(
    "fields",
    [
        {"node": "other"},
        {"service": c.NodeService(service="db")},
        {"service": c.NodeService(service="consul")},
        {
            "service": c.NodeService(
                service="ok-proxy",
                kind=c.CONNECT_PROXY,
                port=1,
                proxy=c.ConnectProxyConfig(destination_service_name="db"),
            )
        },
        {"node": "other", "skip_node_update": True, "check": c.HealthCheck(check_id="x")},
    ],
)
def test_registrations_need_write_permissions(fields: dict[str, Any]) -> None:
    server = ServerInMemory()
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.CATALOG_REGISTER, registration(**fields), only_ok())
    allowed = c.NodeService(service="ok-web")
    server.handle(methods.CATALOG_REGISTER, registration(service=allowed), only_ok())


def test_deregistrations() -> None:
    server = filled()
    with pytest.raises(RequestError, match="Must provide node"):
        server.handle(methods.CATALOG_DEREGISTER, c.DeregisterRequest())
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.CATALOG_DEREGISTER, c.DeregisterRequest(node="other"), only_ok())
    server.handle(methods.CATALOG_DEREGISTER, c.DeregisterRequest(node="ok-node"), only_ok())
    assert server.store.catalog.node("ok-node").value is None


def test_responses_show_only_what_may_be_read() -> None:
    server = filled()
    authorizer = only_ok()
    dc = o.DCSpecificRequest()
    web = o.ServiceSpecificRequest(service_name="ok-web")
    db = o.ServiceSpecificRequest(service_name="db")
    node = o.NodeSpecificRequest(node="ok-node")
    other = o.NodeSpecificRequest(node="other")

    def send_request(method: Method, request: Any) -> Any:
        return server.handle(method, request, authorizer)

    assert [n.node for n in send_request(methods.CATALOG_LIST_NODES, dc).nodes] == ["ok-node"]
    assert set(send_request(methods.CATALOG_LIST_SERVICES, dc).services) == {"ok-web"}
    assert [s.name for s in send_request(methods.CATALOG_SERVICE_LIST, dc).services] == ["ok-web"]
    assert [r.node for r in send_request(methods.CATALOG_SERVICE_NODES, web).service_nodes] == [
        "ok-node"
    ]
    assert not send_request(methods.CATALOG_SERVICE_NODES, db).service_nodes
    assert set(send_request(methods.CATALOG_NODE_SERVICES, node).node_services.services) == {
        "ok-web"
    }
    assert send_request(methods.CATALOG_NODE_SERVICES, other).node_services is None
    listed = send_request(methods.CATALOG_NODE_SERVICE_LIST, node).node_services
    assert [s.service for s in listed.services] == ["ok-web"]
    assert send_request(methods.CATALOG_NODE_SERVICE_LIST, other).node_services.node is None
    state = o.ChecksInStateRequest(state="any")
    assert [
        k.service_name for k in send_request(methods.HEALTH_CHECKS_IN_STATE, state).health_checks
    ] == ["ok-web"]
    assert [k.node for k in send_request(methods.HEALTH_SERVICE_CHECKS, web).health_checks] == [
        "ok-node"
    ]
    assert [r.node.node for r in send_request(methods.HEALTH_SERVICE_NODES, web).nodes] == [
        "ok-node"
    ]
    connect = o.ServiceSpecificRequest(service_name="db", connect=True)
    assert not send_request(methods.HEALTH_SERVICE_NODES, connect).nodes
    assert [d.node for d in send_request(methods.INTERNAL_NODE_DUMP, dc).dump] == ["ok-node"]
    assert not send_request(methods.INTERNAL_NODE_INFO, other).dump
    dump = o.ServiceDumpRequest()
    assert {r.service.service for r in send_request(methods.INTERNAL_SERVICE_DUMP, dump).nodes} == {
        "ok-web"
    }
    for method in (methods.FEDERATION_STATE_LIST, methods.OPERATOR_RAFT_GET_CONFIGURATION):
        with pytest.raises(PermissionDeniedError):
            send_request(method, dc)
    with pytest.raises(PermissionDeniedError):
        send_request(methods.OPERATOR_AUTOPILOT_GET_CONFIGURATION, dc)
    with pytest.raises(PermissionDeniedError):
        send_request(methods.FEDERATION_STATE_GET, f.FederationStateQuery(datacenter="dc1"))
    with pytest.raises(PermissionDeniedError):
        send_request(methods.COORDINATE_NODE, other)


def test_services_are_chosen_by_their_instances() -> None:
    server = ServerInMemory()
    for node, tag in (("ok-1", "v1"), ("ok-2", "v2"), ("hidden", "v3")):
        service = c.NodeService(service="ok-web", tags=[tag])
        server.handle(methods.CATALOG_REGISTER, registration(node=node, service=service))
    server.handle(methods.CATALOG_REGISTER, registration(service=c.NodeService(service="ok-db")))

    def chosen(expression: str, authorizer: Authorizer | None = None) -> Any:
        request = o.DCSpecificRequest(filter=expression)
        return server.handle(methods.CATALOG_LIST_SERVICES, request, authorizer).services

    assert chosen("ServiceName == `ok-web`") == {"ok-web": ["v1", "v2", "v3"]}
    assert chosen("`v2` in ServiceTags") == {"ok-web": ["v2"]}
    assert chosen("ServiceTags is empty") == {"ok-db": []}
    assert chosen("`v3` in ServiceTags", only_ok()) == {}, "it would tell what is on that node"


def test_queries_are_narrowed_down() -> None:
    server = filled()
    zone = {"zone": "other"}
    web = o.ServiceSpecificRequest(service_name="ok-web", node_meta_filters=zone)
    assert [r.node.node for r in server.handle(methods.HEALTH_SERVICE_NODES, web).nodes] == [
        "other"
    ]
    for tags, count in ((["v1"], 2), (["v2"], 0)):
        tagged = o.ServiceSpecificRequest(service_name="ok-web", tag_filter=True, service_tags=tags)
        assert len(server.handle(methods.CATALOG_SERVICE_NODES, tagged).service_nodes) == count
        old = o.ServiceSpecificRequest(service_name="ok-web", tag_filter=True, service_tag=tags[0])
        assert len(server.handle(methods.HEALTH_SERVICE_NODES, old).nodes) == count
    kind = o.ServiceDumpRequest(service_kind=c.MESH_GATEWAY, use_service_kind=True)
    assert not server.handle(methods.INTERNAL_SERVICE_DUMP, kind).nodes


@pytest.mark.parametrize(
    ("method", "request_", "text"),
    [
        (methods.CATALOG_SERVICE_NODES, o.ServiceSpecificRequest(), "Must provide service name"),
        (methods.CATALOG_NODE_SERVICES, o.NodeSpecificRequest(), "Must provide node"),
        (methods.CATALOG_NODE_SERVICE_LIST, o.NodeSpecificRequest(), "Must provide node"),
        (methods.HEALTH_SERVICE_NODES, o.ServiceSpecificRequest(), "Must provide service name"),
        (
            methods.HEALTH_SERVICE_CHECKS,
            o.ServiceSpecificRequest(service_name="x", tag_filter=True),
            "Tag filtering is not supported",
        ),
        (methods.CATALOG_LIST_NODES, o.DCSpecificRequest(filter="Nod == x"), 'Selector "Nod"'),
        (methods.KVS_APPLY, kv.KVSRequest(op=kv.KV_SET), "Must provide key"),
        (
            methods.KVS_APPLY,
            kv.KVSRequest(op="nonsense", dir_ent=kv.DirEntry.of("a")),
            "Invalid KVS operation 'nonsense'",
        ),
        (methods.FEDERATION_STATE_APPLY, f.FederationStateRequest(), "missing federation state"),
        (
            methods.FEDERATION_STATE_APPLY,
            f.FederationStateRequest(op="x", state=f.FederationState(datacenter="dc1")),
            "Invalid federation state operation: x",
        ),
    ],
)
def test_queries_that_make_no_sense(method: Method, request_: Any, text: str) -> None:
    with pytest.raises(ProconsulError, match=text):
        ServerInMemory().handle(method, request_)


def test_a_mesh_gateway_gets_only_the_services_that_have_changed() -> None:
    server = ServerInMemory()

    def register(name: str, port: int, *, native: bool = True) -> None:
        service = c.NodeService(service=name, port=port, connect=c.ServiceConnect(native=native))
        server.handle(methods.CATALOG_REGISTER, registration(service=service))

    register("db", 1)
    register("web", 1)
    register("outside", 1, native=False)
    first = server.handle(methods.INTERNAL_SERVICE_DUMP, o.ServiceDumpRequest(mesh_since=0))
    assert [row.service.service for row in first.nodes] == ["db", "web"]
    register("web", 2)
    second = server.handle(
        methods.INTERNAL_SERVICE_DUMP, o.ServiceDumpRequest(mesh_since=first.index)
    )
    assert [row.service.service for row in second.nodes] == ["web"]
    assert second.versions == {"db": first.versions["db"], "web": (second.index, 1)}
