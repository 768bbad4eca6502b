"""A token that may write `service-failover` entries, and what servers make of them."""

from copy import replace
from typing import Any

import pytest

from proconsul.compat.releases import CONSUL_1_8
from proconsul.domain.catalog.nearest import RANKING, Neighbor
from proconsul.domain.catalog.types import Upstream
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca.types import CAConfiguration, CARequest
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.domain.system_metadata import SystemMetadataEntry
from proconsul.mesh.config_entries.endpoints import config_entries
from proconsul.mesh.proxycfg.overrides import overrides_of
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError
from tests.support.configs import changed
from tests.support.endpoint_support import ServerInMemory, authorizer_for

OPERATOR = 'operator = "write"'
NODES = 'node_prefix "" { policy = "read" } '
SERVICES = NODES + 'service_prefix "" { policy = "write" }'


@pytest.fixture
def server() -> Any:
    server: Any = ServerInMemory()
    server.serve(config_entries(server))
    return server


def write(server: Any, name: str, rules: str, mode: str = "nearest") -> None:
    entry = from_map({"Kind": "service-failover", "Name": name, "Mode": mode})
    server.handle(
        methods.CONFIG_ENTRY_APPLY, ConfigEntryRequest("", "dc1", entry), authorizer_for(rules)
    )


@pytest.mark.parametrize(
    ("name", "rules", "mode", "error"),
    [
        ("*", SERVICES, "nearest", "Permission denied"),
        ("api", OPERATOR, "none", "Permission denied"),
        ("api", SERVICES, "", 'Mode must be "nearest" or "none"'),
        ("api-*", SERVICES, "nearest", "Name must be"),
        ("consul", SERVICES, "nearest", "cannot fail over"),
    ],
)
def test_an_entry_is_refused(server: Any, name: str, rules: str, mode: str, error: str) -> None:
    with pytest.raises(ProconsulError, match=error):
        write(server, name, rules, mode)


def test_the_entry_is_refused_beside_a_server_of_consul(server: Any) -> None:
    server.run_beside(CONSUL_1_8)
    with pytest.raises(ProconsulError, match=r"service-failover entries are refused.*Consul 1\.8"):
        write(server, "*", OPERATOR)


async def test_each_change_of_the_failover_raises_the_index_for_dns(server: Any) -> None:
    def lookup(rules: str = SERVICES) -> tuple[int, Any]:
        request = ServiceSpecificRequest(service_name="api", with_failover=True)
        response = server.handle(methods.HEALTH_SERVICE_NODES, request, authorizer_for(rules))
        return response.index, response.failover or []

    write(server, "*", OPERATOR)
    assert lookup() == (server.index, [])
    ranking = [Neighbor("dc2", 20)]
    row = SystemMetadataEntry(RANKING.key(), RANKING.encode(ranking))
    await server.apply(MessageType.RECORD, row)
    assert lookup() == (server.index, ranking)
    assert lookup(NODES + 'service "other" { policy = "read" }')[1] == []
    write(server, "api", SERVICES, "none")
    assert lookup() == (server.index, [])


@pytest.mark.parametrize(
    "config", [{}, {"envoy_listener_json": "{}"}, {"envoy_cluster_json": "{}"}]
)
async def test_hand_written_envoy_json_keeps_its_chain(server: Any, config: dict[str, str]) -> None:
    server.config = changed(server.config, connect_enabled=True)
    authority = CARequest(op="set-config", config=CAConfiguration(cluster_id="c"))
    await server.apply(MessageType.CONNECT_CA, authority)
    request = replace(overrides_of(Upstream(config=config), "dc1", "local"), name="api")
    before = server.handle(methods.DISCOVERY_CHAIN_GET, request).chain
    write(server, "*", OPERATOR)
    assert (server.handle(methods.DISCOVERY_CHAIN_GET, request).chain == before) == bool(config)
