"""`translate_wan_addrs` over HTTP."""

import json
import re

import pytest

from proconsul.domain.catalog import types as c
from proconsul.domain.queries.types import PreparedQueryExecuteResponse
from proconsul.rpc import methods
from tests.support.http_fake_agent import META
from tests.support.http_requests import get, make

NODE = c.Node(node="a", address="10.0.0.1", tagged_addresses={"wan": "192.0.2.1"})
WEB = c.NodeService(
    address="10.0.0.2", port=80, tagged_addresses={"wan": c.ServiceAddress("192.0.2.2", 443)}
)
INSTANCES = [c.CheckServiceNode(NODE, WEB)]
LAN = ["10.0.0.1", "10.0.0.2", "80"]
WAN = ["192.0.2.1", "192.0.2.2", "443"]
RESPONSES = {
    methods.CATALOG_LIST_NODES: c.IndexedNodes(nodes=[NODE], **META),
    methods.CATALOG_SERVICE_NODES: c.IndexedServiceNodes(
        service_nodes=[c.service_node(NODE, WEB)], **META
    ),
    methods.CATALOG_NODE_SERVICES: c.IndexedNodeServices(
        node_services=c.NodeServices(NODE, {"web": WEB}), **META
    ),
    methods.CATALOG_NODE_SERVICE_LIST: c.IndexedNodeServiceList(
        node_services=c.NodeServiceList(NODE, [WEB]), **META
    ),
    methods.HEALTH_SERVICE_NODES: c.IndexedCheckServiceNodes(nodes=INSTANCES, **META),
}


def _addresses(body: bytes) -> list[str]:
    untagged = json.loads(body, object_hook=lambda fields: fields | {"wan": None})
    return re.findall(r'"(?:Service)?(?:Address|Port)": "?([\d.]+)', json.dumps(untagged))


@pytest.mark.parametrize("is_set", [True, False])
@pytest.mark.parametrize(
    "path",
    [
        "catalog/nodes", "catalog/service/web", "catalog/connect/web", "catalog/node/a",
        "catalog/node-services/a", "health/service/web", "health/connect/web", "health/ingress/web",
    ],
)  # fmt: skip
def test_only_other_datacenters_have_their_wan_addresses(path: str, is_set: bool) -> None:
    api, agent = make(translate_wan_addrs=is_set)
    agent.responses.update(RESPONSES)
    count = 1 if path == "catalog/nodes" else 3
    for query, expected in [("", LAN), ("?dc=dc2", WAN if is_set else LAN), ("?dc=dc1", LAN)] * 2:
        assert _addresses(get(api, f"/v1/{path}{query}").body) == expected[:count]


def test_a_prepared_query_is_translated_when_it_has_failed_over() -> None:
    api, agent = make(translate_wan_addrs=True)
    for datacenter, expected in (("dc1", LAN), ("dc2", WAN)):
        agent.responses[methods.PREPARED_QUERY_EXECUTE] = PreparedQueryExecuteResponse(
            nodes=INSTANCES, datacenter=datacenter, **META
        )
        assert _addresses(get(api, "/v1/query/web/execute").body) == expected
