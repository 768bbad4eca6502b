"""Reads of imported catalogs, on a server and its client in memory. tests/property has the wake-ups."""

import asyncio
import json
from collections.abc import AsyncIterator
from copy import replace
from typing import Any

import pytest
from msgspec import UNSET

from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import authorizer
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.base import encode
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import DomainError
from proconsul.domain.log.messages import MessageType as Type
from proconsul.interfaces.http.routes import routes
from proconsul.reads.views.health import ViewResponse
from proconsul.reads.views.view import View, ViewKey
from proconsul.rpc import methods
from proconsul.rpc.admission import decode_response
from proconsul.rpc.methods import METHODS
from proconsul.rpc.table import Method
from proconsul.state.usage import usage
from proconsul.util.steps import run_to_completion
from tests.support.imported_rows import EAST, OURS, WEST, PeeredClient, peered_client
from tests.support.views_in_memory import nodes

pytestmark = pytest.mark.virtual_time

PATHS = (
    "catalog/nodes", "catalog/services", "catalog/service/web", "catalog/connect/web", "catalog/node/n1",
    "catalog/node-services/n1", "health/node/n1", "health/checks/web", "health/state/any",
    "health/service/web", "health/connect/web", "internal/ui/node/n1",
)  # fmt: skip
READ_ALL = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'
OF_CATALOGS = [
    method
    for method in METHODS.values()
    if method.accepts_peer
    and method not in {methods.INTERNAL_EXPORTED_TO_PEER, methods.CATALOG_VIRTUAL_IP}
    and method is not methods.CATALOG_SERVICE_LIST  # only the agents of Consul send it with a peer
]


@pytest.fixture
async def client() -> AsyncIterator[PeeredClient]:
    async with peered_client() as found:
        yield found


def owners_in(body: bytes) -> set[str]:
    return {owner for owner in (OURS, EAST, WEST) if f"of-{owner}".encode() in body}


def request_for(method: Method, **fields: Any) -> Any:
    given = {"token": "app", "service_name": "web", "node": "n1", "state": "any", **fields}
    request: Any = method.request
    return request(**{key: given[key] for key in request.__struct_fields__ if key in given})


async def test_a_peer_shadows_neither_our_rows_nor_those_of_another_peer(
    client: PeeredClient,
) -> None:
    for path in 3 * PATHS:  # the response cache stores what is read repeatedly
        for owner, query in [(OURS, ""), (EAST, "peer=east"), (WEST, "peer=WEST")]:
            response = await client.server.send_request(f"/v1/{path}?{query}", "app")
            assert owners_in(response.body) == {owner}, path


async def test_the_gateways_of_consul_get_the_names_of_a_peers_services(
    client: PeeredClient,
) -> None:
    for peer, has_web in ((EAST, True), ("unknown", False)):
        request = o.DCSpecificRequest(token="app", peer_name=peer)
        response = await client.server.core.rpc(methods.CATALOG_SERVICE_LIST, request)
        assert (c.ServiceName("web") in (response.services or ())) == has_web


async def test_views_and_the_agent_cache_tell_peers_apart(client: PeeredClient) -> None:
    for mode in 2 * ["stale", "cached"]:
        for owner, query in [(OURS, ""), (EAST, "peer=east"), (WEST, "peer=west")]:
            response = await client.http.send_request(
                f"/v1/health/service/web?{mode}&{query}", "app"
            )
            assert owners_in(response.body) == {owner}
    assert (client.views.count, client.fetched) == (3, [])


async def test_the_overviews_list_imported_rows_with_their_peer(client: PeeredClient) -> None:
    async def peers(path: str) -> list[str | None]:
        rows = json.loads((await client.server.send_request(f"/v1/internal/ui/{path}", "app")).body)
        return [row.get("PeerName") for row in rows if row.get("Name", "web") == "web"]

    assert await peers("nodes") == await peers("services") == [None, EAST, WEST]
    assert await peers("services?peer=east") == await peers("nodes?filter=PeerName==east") == [EAST]
    assert await peers("services?filter=Service.PeerName==west") == [WEST]


async def test_imported_rows_are_not_counted_or_dumped_as_ours(client: PeeredClient) -> None:
    counted = usage(client.store.tables)
    assert (counted.nodes, counted.service_instances) == (1, 2)
    for method in (methods.INTERNAL_SERVICE_DUMP, methods.INTERNAL_NODE_DUMP):
        assert owners_in(encode(await client.server.core.rpc(method, request_for(method)))) == {
            OURS
        }


@pytest.mark.parametrize(
    ("rules", "default_allow", "readable"),
    [
        ('service "web" { policy = "read" } node "n1" { policy = "read" }', False, (False, False)),
        ('service "any" { policy = "write" }', False, (True, True)),
        (READ_ALL, False, (True, True)),
        (READ_ALL + ' service "db" { policy = "deny" }', False, (False, True)),
        (READ_ALL + ' node "n9" { policy = "deny" }', False, (True, False)),
        ("", True, (True, True)),
        ('service "db" { policy = "deny" }', True, (False, True)),
    ],
)
def test_imported_rows_need_the_token_of_a_service_or_permission_for_all_names(
    rules: str, default_allow: bool, readable: tuple[bool, bool]
) -> None:
    imported = authorizer([parse_rules(rules)], default_allow=default_allow).for_imported()
    assert (imported.service_read("web"), imported.node_read("n1")) == readable
    assert not imported.writes_anything()


async def test_a_rule_for_our_web_does_not_cover_the_web_of_a_peer(client: PeeredClient) -> None:
    client.set_rules('service_prefix "web" { policy = "read" } node "n1" { policy = "read" }')
    for path in (*PATHS, "internal/ui/services"):
        response = await client.server.send_request(f"/v1/{path}?peer=east", "app")
        assert not owners_in(response.body), path
    for path in ("internal/ui/services", "internal/ui/nodes"):
        response = await client.server.send_request(f"/v1/{path}", "app")
        assert owners_in(response.body) == {OURS}
        assert b"X-Consul-Results-Filtered-By-Acls".lower() in response.head.lower()
    assert not nodes(await client.read(peer_name=EAST))
    lookup = request_for(methods.CATALOG_VIRTUAL_IP, peer_name=EAST)
    assert not await client.server.core.rpc(methods.CATALOG_VIRTUAL_IP, lookup)


async def test_a_read_that_cannot_name_a_peer_refuses_one(client: PeeredClient) -> None:
    for endpoint in client.server.context.table:
        method = endpoint.method
        if (
            method.is_read
            and not method.accepts_peer
            and "peer_name" in getattr(method.request, "__struct_fields__", ())
        ):
            with pytest.raises(DomainError, match="does not support specifying a peer"):
                await client.server.core.rpc(method, request_for(method, peer_name=EAST))
    with pytest.raises(DomainError, match="ingress"):
        await client.read(peer_name=EAST, ingress=True)
    for path in (
        "/v1/health/ingress/",
        "/v1/catalog/gateway-services/",
        "/v1/internal/ui/service-topology/",
    ):
        assert not routes()[path].takes_peer
        assert (await client.server.send_request(f"{path}web?peer=east", "app")).status == 400


@pytest.mark.parametrize("method", OF_CATALOGS, ids=str)
async def test_the_rows_of_a_server_that_ignores_the_peer_are_refused(
    client: PeeredClient, method: Method
) -> None:
    request = request_for(method, peer_name=EAST)
    await decode_response(method, encode(await client.server.core.rpc(method, request)), request)
    local = await client.server.core.rpc(method, replace(request, peer_name=UNSET))
    with pytest.raises(DomainError, match="has ignored the peer"):
        await decode_response(method, encode(local), request)


def test_a_server_without_peering_sees_no_service_in_the_view_of_a_peer() -> None:
    request = run_to_completion(View(1, ViewKey("web", False, "app", EAST)).request())
    assert (request.service, request.imported) == ("", (EAST, "web"))


async def test_the_writes_of_a_peer_wake_only_its_own_readers(client: PeeredClient) -> None:
    woken: list[str] = []
    for peer in ("", EAST, WEST):
        catalog = client.store.catalog_of(peer)
        for query in (catalog.service_dump(), catalog.check_service_nodes("web", connect=True)):
            run_to_completion(query).watch.add(lambda peer=peer: woken.append(peer))  # type: ignore[misc]
    client.server.apply(Type.DEREGISTER, c.DeregisterRequest(node="n1", peer_name=EAST))
    assert woken == [EAST, EAST]


async def test_a_watch_of_an_unknown_peer_leaves_nothing_and_sees_its_first_row(
    client: PeeredClient,
) -> None:
    request = o.ServiceSpecificRequest(service_name="web", token="app", peer_name="north")
    watch = asyncio.create_task(client.read(peer_name="north", min_query_index=1))
    await asyncio.sleep(3)
    assert not (await client.server.core.rpc(methods.HEALTH_SERVICE_NODES, request)).nodes
    assert client.store.tables.imported.keys() == {EAST, WEST}
    client.add("north", "n2", "10.3.0.2")
    response = await asyncio.wait_for(watch, 1)
    assert (nodes(response), type(response)) == (["n2"], ViewResponse)


async def test_a_peer_cannot_displace_our_local_indexes(client: PeeredClient) -> None:
    before = len(client.store.index_rows())
    for number in range(50):
        service = c.NodeService(id="renamed", service=f"name-{number}")
        client.server.apply(
            Type.REGISTER, c.RegisterRequest(node="n1", service=service, peer_name=EAST)
        )
    assert len(client.store.index_rows()) == before + 1


async def test_rows_that_spell_their_peer_differently_survive_a_snapshot(
    client: PeeredClient,
) -> None:
    client.add("East", "n1", "10.1.0.1", "db")
    fsm = client.server.context.fsm
    fsm.restore([b"".join(fsm.snapshot())])
    assert all(map(client.store.catalog_of(EAST).has_service, ("web", "db")))
