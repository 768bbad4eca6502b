"""What may be written to the catalog with which permissions (TestACL_vetRegisterWithACL and others)."""

from typing import Any

import pytest

from proconsul.domain import options as o
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import PermissionDeniedError, UnknownCheckError, UnknownServiceError
from proconsul.domain.kv import types as kv
from proconsul.rpc import methods
from proconsul.server.reads import RequestError
from proconsul.settings.acl import AclSettings
from tests.support.configs import changed
from tests.support.endpoint_support import ServerInMemory, authorizer_for, registration

NODE = 'node "ok-node" { policy = "write" }'
WEB = 'service "web" { policy = "write" }'
DB = 'service "db" { policy = "write" }'


@pytest.fixture
def server() -> ServerInMemory:
    """A node with service web under the id web1, and its checks."""
    server = ServerInMemory()
    checks = [
        c.HealthCheck(check_id="up", node="ok-node", service_id="web1", service_name="web"),
        c.HealthCheck(check_id="disk", node="ok-node"),
    ]
    service = c.NodeService(id="web1", service="web")
    server.handle(methods.CATALOG_REGISTER, registration(service=service, checks=checks))
    return server


@pytest.mark.parametrize(
    ("permissions", "fields"),
    [
        (NODE, {"node_meta": {"a": "b"}}),
        (WEB, {"service": c.NodeService(id="web1", service="web")}),
        (WEB + DB, {"service": c.NodeService(id="web1", service="db")}),
        (WEB, {"checks": [c.HealthCheck(check_id="x", service_id="web1")]}),
        (DB, {"service": c.NodeService(service="db"),
              "checks": [c.HealthCheck(check_id="x", service_id="db")]}),
        (NODE, {"checks": [c.HealthCheck(check_id="x")]}),
        (DB, {"address": "other", "skip_node_update": True,
              "service": c.NodeService(service="db")}),
    ],
)  # fmt: skip
def test_registrations_that_are_allowed(
    server: ServerInMemory, permissions: str, fields: dict[str, Any]
) -> None:
    server.handle(methods.CATALOG_REGISTER, registration(**fields), authorizer_for(permissions))


@pytest.mark.parametrize(
    ("permissions", "fields"),
    [
        (WEB, {"address": "10.9.9.9", "service": c.NodeService(service="web")}),
        (WEB, {"node": "new", "service": c.NodeService(service="web")}),
        (DB, {"service": c.NodeService(id="web1", service="db")}),
        (WEB, {"checks": [c.HealthCheck(check_id="x")]}),
        (DB, {"checks": [c.HealthCheck(check_id="x", service_id="web1")]}),
    ],
)
def test_registrations_that_are_refused(
    server: ServerInMemory, permissions: str, fields: dict[str, Any]
) -> None:
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.CATALOG_REGISTER, registration(**fields), authorizer_for(permissions))


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"checks": [c.HealthCheck(check_id="x", node="other")]},
         "Node 'other' for check 'x' doesn't match register request node 'ok-node'"),
        ({"checks": [c.HealthCheck(check_id="x", service_id="none")]},
         "Unknown service 'none' for check 'x'"),
    ],
)  # fmt: skip
def test_checks_that_belong_nowhere_are_refused_with_acls_alone(
    server: ServerInMemory, fields: dict[str, Any], reason: str
) -> None:
    with pytest.raises((RequestError, UnknownServiceError)) as caught:
        server.handle(methods.CATALOG_REGISTER, registration(**fields), authorizer_for(NODE))
    assert str(caught.value) == reason


@pytest.mark.parametrize(
    ("permissions", "fields", "allowed"),
    [
        (NODE, {}, True),
        (NODE, {"service_id": "none"}, True),
        (WEB, {}, False),
        (WEB, {"service_id": "web1"}, True),
        (DB, {"service_id": "web1"}, False),
        (WEB, {"check_id": "up"}, True),
        (WEB, {"check_id": "disk"}, False),
    ],
)
def test_deregistrations(
    server: ServerInMemory, permissions: str, fields: dict[str, Any], allowed: bool
) -> None:
    request = c.DeregisterRequest(node="ok-node", **fields)
    if allowed:
        server.handle(methods.CATALOG_DEREGISTER, request, authorizer_for(permissions))
        return
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.CATALOG_DEREGISTER, request, authorizer_for(permissions))


@pytest.mark.parametrize("fields", [{"service_id": "none"}, {"check_id": "none"}])
def test_a_missing_row_cannot_be_authorized(server: ServerInMemory, fields: dict[str, str]) -> None:
    with pytest.raises(
        (UnknownServiceError, UnknownCheckError), match=r"Unknown (service|check) 'none'"
    ):
        server.handle(
            methods.CATALOG_DEREGISTER,
            c.DeregisterRequest(node="ok-node", **fields),
            authorizer_for(WEB),
        )


def test_a_dump_shows_of_a_node_what_may_be_read(server: ServerInMemory) -> None:
    permissions = authorizer_for('node_prefix "" { policy = "read" }')
    found = server.handle(methods.INTERNAL_NODE_DUMP, o.DCSpecificRequest(), permissions).dump
    assert [
        (row.node, row.services, [check.check_id for check in row.checks]) for row in found
    ] == [("ok-node", [], ["disk"])]


def test_services_of_a_node_are_shown_by_their_names_and_not_by_their_ids(
    server: ServerInMemory,
) -> None:
    request = o.NodeSpecificRequest(node="ok-node")
    reads = 'node_prefix "" { policy = "read" } service "%s" { policy = "read" }'
    shown = server.handle(
        methods.CATALOG_NODE_SERVICES, request, authorizer_for(reads % "web1")
    ).node_services
    assert shown.services == {}
    shown = server.handle(
        methods.CATALOG_NODE_SERVICES, request, authorizer_for(reads % "web")
    ).node_services
    assert list(shown.services) == ["web1"]


def test_keys_are_cut_at_a_separator_after_those_that_may_not_be_read_are_gone() -> None:
    server = ServerInMemory()
    for key in ("a/secret/1", "a/open/1", "b"):
        entry = kv.DirEntry(key=key)
        server.handle(methods.KVS_APPLY, kv.KVSRequest(op=kv.KV_SET, dir_ent=entry))
    permissions = authorizer_for('key_prefix "a/open/" { policy = "read" }')
    request = kv.KeyListRequest(prefix="a/", separator="/")
    assert server.handle(methods.KVS_LIST_KEYS, request, permissions).keys == ["a/open/"]


def test_keys_are_listed_for_tokens_that_may_list_them_if_that_is_requested() -> None:
    server = ServerInMemory()
    reads, lists = (authorizer_for(f'key_prefix "" {{ policy = "{p}" }}') for p in ("read", "list"))
    server.handle(methods.KVS_LIST, kv.KeyRequest(key="a"), reads)
    server.config = changed(server.config, acl=AclSettings(enable_key_list_policy=True))
    server.handle(methods.KVS_LIST, kv.KeyRequest(key="a"), lists)
    for method, request in (
        (methods.KVS_LIST, kv.KeyRequest(key="a")),
        (methods.KVS_LIST_KEYS, kv.KeyListRequest(prefix="a")),
    ):
        with pytest.raises(PermissionDeniedError):
            server.handle(method, request, reads)
