"""The two forms of a service with several ports."""

from copy import replace

import pytest

from proconsul.agent.local_state import LocalState
from proconsul.agent.sync.comparison import compare_services
from proconsul.domain.base import decode, encode
from proconsul.domain.catalog import types as c
from proconsul.domain.kv.txn import TxnResponse, TxnResult
from proconsul.domain.port_forms import in_consuls_form, with_default_ports
from proconsul.domain.queries.types import PreparedQueryExecuteResponse
from proconsul.rpc import methods
from proconsul.rpc.admission import decode_response, filled_response
from proconsul.wire.msgpack import pack

ADMIN = c.ServicePort("admin", 90)
HTTP = c.ServicePort("http", 80, default=True)
UNMARKED = replace(HTTP, default=False)
THEIRS = c.NodeService(id="web", service="web", ports=[ADMIN, HTTP])
OURS = replace(THEIRS, port=80)


@pytest.mark.parametrize(
    ("port", "ports", "converted"),
    [
        (80, [ADMIN, HTTP], (0, [ADMIN, HTTP])),
        (0, [ADMIN, HTTP], (0, [ADMIN, HTTP])),
        (80, [ADMIN, UNMARKED], (0, [ADMIN, HTTP])),
        (0, [UNMARKED, ADMIN], (0, [HTTP, ADMIN])),
        (80, [replace(ADMIN, port=80), HTTP], (0, [replace(ADMIN, port=80), HTTP])),
        (70, [ADMIN], (70, [ADMIN])),
    ],
)
def test_consuls_form_has_the_same_default_port(
    port: int, ports: list[c.ServicePort], converted: tuple[int, list[c.ServicePort]]
) -> None:
    service = in_consuls_form(c.NodeService(port=port, ports=ports))
    assert (service.port, service.ports) == converted


@pytest.mark.parametrize(
    ("remote", "is_in_sync"),
    [
        (OURS, True),
        (THEIRS, True),
        (replace(THEIRS, ports=[HTTP, ADMIN]), True),
        (replace(THEIRS, ports=[HTTP]), False),
        (replace(THEIRS, ports=[replace(ADMIN, default=True), UNMARKED]), False),
    ],
)
def test_anti_entropy_ignores_the_form_and_the_order(
    remote: c.NodeService, is_in_sync: bool
) -> None:
    state = LocalState("n1", 0)
    state.add_service(replace(OURS, ports=[ADMIN, UNMARKED]))
    compare_services(state, {"web": remote})
    assert state.service_entries()["web"].in_sync is is_in_sync


def responses(service: c.NodeService) -> dict[methods.Method, object]:
    rows = [c.CheckServiceNode(service=service)]
    flat = replace(c.service_node(c.Node(), service), service_port=service.port)
    return {
        methods.HEALTH_SERVICE_NODES: c.IndexedCheckServiceNodes(nodes=rows),
        methods.CATALOG_SERVICE_NODES: c.IndexedServiceNodes(service_nodes=[flat]),
        methods.CATALOG_NODE_SERVICES: c.IndexedNodeServices(
            node_services=c.NodeServices(services={"Proxy": service})
        ),
        methods.PREPARED_QUERY_EXECUTE: PreparedQueryExecuteResponse(nodes=rows),
        methods.TXN_APPLY: TxnResponse([TxnResult(service=service)]),
    }


async def test_the_responses_of_consuls_servers_get_the_default_port() -> None:
    for method, response in responses(THEIRS).items():
        assert await decode_response(method, encode(response)) == responses(OURS)[method]


async def test_nothing_else_changes_in_a_response() -> None:
    alike = {"Port": 0, "Ports": [{"Port": 1}]}
    service = replace(THEIRS, proxy=c.ConnectProxyConfig(config=alike))
    assert decode(with_default_ports(encode(service)), c.NodeService) == replace(service, port=80)
    assert with_default_ports(pack(alike | {"New": 2})) == pack(alike | {"Port": 1, "New": 2})
    assert await filled_response(methods.CONFIG_ENTRY_GET, pack(alike)) == pack(alike)
