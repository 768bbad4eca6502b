"""The tokens of an enrolled client or gateway write nothing that belongs to another machine."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from copy import replace
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from proconsul.app.server import Server
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.federation.states import FederationState, FederationStateRequest
from proconsul.domain.kv import txn
from proconsul.domain.mesh.ca.types import CASignRequest
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.peering.requests import PeeringQuery, ServiceBundlesQuery
from proconsul.enrolment.client import enrol
from proconsul.mesh.ca.leaf_request import LeafRequest, signing_request
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from tests.support.enrolment_support import ROOT, Cluster, applicant, started_primary
from tests.support.waiting import until

cluster = pytest.fixture(started_primary, name="cluster")
NAME = "mesh-gateway"
GATEWAY = c.NodeService(kind=c.MESH_GATEWAY, id=NAME, service=NAME, port=8443)
OF_ALL_GATEWAYS = [
    *(
        (method, ConfigEntryRequest(op=op, datacenter="", entry=kind(name=NAME)))
        for method, op in (
            (methods.CONFIG_ENTRY_APPLY, "upsert"),
            (methods.CONFIG_ENTRY_DELETE, "delete"),
        )
        for kind in (kinds.ServiceConfigEntry, kinds.ServiceResolverConfigEntry)
    ),
    (
        methods.FEDERATION_STATE_APPLY,
        FederationStateRequest(op="upsert", state=FederationState(datacenter="dc1")),
    ),
]


def check_on(node: str) -> c.HealthCheck:
    return c.HealthCheck(node=node, check_id="up", service_id=NAME, service_name=NAME)


def registration(node: str, **fields: Any) -> tuple[Method, Any]:
    request = c.RegisterRequest(node=node, address="10.0.0.9", skip_node_update=True, **fields)
    return methods.CATALOG_REGISTER, request


def writes_to_the_gateway(node: str) -> Iterator[tuple[Method, Any]]:
    yield registration(node, service=replace(GATEWAY, port=1))
    yield registration(node, service=replace(GATEWAY, id="second"))
    yield registration(node, check=replace(check_on(node), check_id="new"))
    for op in (
        txn.TxnOp(service=txn.TxnServiceOp("set", node, GATEWAY)),
        txn.TxnOp(service=txn.TxnServiceOp("delete", node, replace(GATEWAY, id="second"))),
        txn.TxnOp(check=txn.TxnCheckOp("set", check_on(node))),
    ):
        yield methods.TXN_APPLY, txn.TxnRequest(ops=[op])
    yield methods.CATALOG_DEREGISTER, c.DeregisterRequest(node=node, check_id="up")
    yield methods.CATALOG_DEREGISTER, c.DeregisterRequest(node=node, service_id=NAME)


async def is_allowed(server: Server, token: str, method: Method, request: Any) -> bool:
    try:
        response = await server.call(method, replace(request, token=token))
    except PermissionDeniedError:
        return False
    errors = getattr(response, "errors", None) or ()
    assert all("Permission denied" in error.what for error in errors)
    return not errors


async def add_gateways(server: Server, *nodes: str) -> None:
    for node in nodes:
        write = registration(node, service=GATEWAY, check=check_on(node))
        assert await is_allowed(server, ROOT, *write)


async def new_token(server: Server, rules: str, description: str = "") -> t.ACLToken:
    request = r.ACLPolicySetRequest(token=ROOT, policy=t.ACLPolicy(name=str(uuid4()), rules=rules))
    policy = await server.call(methods.ACL_POLICY_SET, request)
    token = t.ACLToken(description=description, policies=[t.ACLLink(policy.id)])
    return await server.call(
        methods.ACL_TOKEN_SET, r.ACLTokenSetRequest(token=ROOT, acl_token=token)
    )


@pytest.mark.parametrize(("datacenter", "node"), [("dc1", "g2"), ("dc2", "g1")])
async def test_no_token_of_a_gateway_writes_for_another_machine_or_datacenter(
    cluster: Cluster, datacenter: str, node: str
) -> None:
    await cluster.add_gateway()
    line = await cluster.invite(datacenter, "server", "gateway", uses=2)
    got = await enrol(line, applicant(node, "gateway"))
    await add_gateways(cluster.first, "g1")
    writes = [
        *writes_to_the_gateway("g1"),
        *OF_ALL_GATEWAYS,
        registration("invented", service=GATEWAY),
        (methods.CATALOG_DEREGISTER, c.DeregisterRequest(node="g1")),
    ]
    assert got.tokens.keys() == {"agent", "dns", "gateway"}
    for token in got.tokens.values():
        assert [row for row in writes if await is_allowed(cluster.first, token, *row)] == []


async def test_a_gateway_token_of_an_earlier_release_writes_only_its_own_gateway(
    cluster: Cluster,
) -> None:
    server = cluster.first
    rules = 'service "mesh-gateway" { policy = "write" }'
    token = await new_token(server, rules, "gateway token of enrolled node g1 in dc1")
    await add_gateways(server, "g1", "g2")
    both = [txn.TxnOp(service=txn.TxnServiceOp("set", node, GATEWAY)) for node in ("g1", "g2")]
    for write in (*writes_to_the_gateway("g2"), (methods.TXN_APPLY, txn.TxnRequest(ops=both))):
        assert not await is_allowed(server, token.secret_id, *write)
    for write in writes_to_the_gateway("g1"):
        assert await is_allowed(server, token.secret_id, *write)

    renamed = r.ACLTokenSetRequest(token=ROOT, acl_token=replace(token, description="edge"))
    with pytest.raises(DomainError, match="must begin with"):
        await server.call(methods.ACL_TOKEN_SET, renamed)


@pytest.mark.parametrize("name", ["web", "gateway", "gateway-api", "mesh-gateway-metrics"])
async def test_no_name_lets_a_service_pose_as_a_mesh_gateway(cluster: Cluster, name: str) -> None:
    reads = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "read" }'
    token = await new_token(cluster.first, f'{reads} service "{name}" {{ policy = "write" }}')
    await add_gateways(cluster.first, "g1")
    service = replace(GATEWAY, id=name, service=name)
    request = txn.TxnRequest(ops=[txn.TxnOp(service=txn.TxnServiceOp("set", "g1", service))])
    for write in (registration("g1", service=service), (methods.TXN_APPLY, request)):
        assert not await is_allowed(cluster.first, token.secret_id, *write)


async def test_not_even_a_token_for_all_services_poses_as_a_server(cluster: Cluster) -> None:
    token = await new_token(cluster.first, 'service_prefix "" { policy = "write" }')
    await add_gateways(cluster.first, "g1")
    for service_id, name in (("a", "consul"), ("a", "CONSUL"), ("consul", "web")):
        write = registration("g1", service=c.NodeService(id=service_id, service=name, port=22))
        assert not await is_allowed(cluster.first, token.secret_id, *write)


async def test_the_token_of_a_gateway_reads_what_it_needs_to_serve_peers(cluster: Cluster) -> None:
    line = await cluster.invite("dc1", "gateway")
    token = (await enrol(line, applicant("g1", "gateway"))).tokens["gateway"]
    request = ServiceBundlesQuery(service_name=NAME, kind=c.MESH_GATEWAY)
    for method in (methods.PEERING_TRUST_BUNDLES, methods.INTERNAL_DIALED_PEERINGS):
        assert await is_allowed(cluster.first, token, method, request)
    assert not await is_allowed(cluster.first, token, methods.PEERING_LIST, PeeringQuery())


@pytest.fixture
async def with_mesh(tmp_path: Path) -> AsyncIterator[Server]:
    async with asynccontextmanager(started_primary)(tmp_path, connect_enabled=True) as cluster:
        await until(lambda: bool(cluster.first.store.connect.roots().value))
        yield cluster.first


async def test_only_a_gateway_of_this_datacenter_gets_the_certificate_that_speaks_for_peers(
    with_mesh: Server,
) -> None:
    server = with_mesh
    tokens = {}
    for name, rules, description in (
        (
            "enrolled",
            f'service "{NAME}" {{ policy = "write" }}',
            "gateway token of enrolled node g in dc1",
        ),
        ("by Consul's guide", 'mesh = "write"', ""),
        (
            "elsewhere",
            f'service "{NAME}" {{ policy = "write" }}',
            "gateway token of enrolled node g in dc2",
        ),
        ("a service", 'service "web" { policy = "write" }', ""),
    ):
        tokens[name] = (await new_token(server, rules, description)).secret_id
    _, csr = signing_request(LeafRequest("dc1", is_gateway=True), "any.consul")
    sign = methods.CONNECT_CA_SIGN, CASignRequest(csr=csr)
    allowed = [name for name, token in tokens.items() if await is_allowed(server, token, *sign)]
    assert allowed == ["enrolled", "by Consul's guide"]
