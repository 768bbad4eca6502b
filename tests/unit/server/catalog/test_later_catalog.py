"""What Consul has changed in the catalog after 1.16."""

import json

import msgspec

from proconsul.domain.options import ServiceSpecificRequest
from proconsul.rpc import methods
from tests.support.http_in_memory import HttpInMemory

NODE = {"Node": "n", "Address": "10.0.0.1"}


async def test_servers_leave_out_the_unhealthy_instances_if_a_client_requests_that() -> None:
    """Clients of Consul 1.19 and later do not filter for DNS and `?passing` themselves."""
    http = HttpInMemory()
    statuses = ["critical", "warning", "passing"]
    for status in statuses:
        check = {"Name": status, "ServiceID": status, "Status": status}
        instance = {"Service": {"ID": status, "Service": "web"}, "Check": check}
        await http.write("/v1/catalog/register", NODE | instance)
    for filter_type in (0, 1, 2):
        sent = {"Datacenter": "dc1", "ServiceName": "web", "HealthFilterType": filter_type}
        request = msgspec.convert(sent, ServiceSpecificRequest)
        found = await http.core.rpc(methods.HEALTH_SERVICE_NODES, request)
        assert {row.service.id for row in found.nodes or ()} == set(statuses[filter_type:])


async def test_a_service_without_name_and_id_is_refused_clearly() -> None:
    """Consul #22381"""
    response = await HttpInMemory().write("/v1/catalog/register", NODE | {"Service": {}})
    assert b"Must provide service name" in response.body


async def test_a_transaction_keeps_tagged_addresses_and_the_type_of_a_check() -> None:
    """Consul #22220"""
    http = HttpInMemory()
    tagged = {"wan": {"Address": "192.0.2.1", "Port": 80}}
    service = {"ID": "web", "Service": "web", "TaggedAddresses": tagged}
    operations = [
        {"Node": {"Verb": "set", "Node": NODE}},
        {"Service": {"Verb": "set", "Node": "n", "Service": service}},
        {"Check": {"Verb": "set", "Check": {"Node": "n", "CheckID": "c", "Type": "http"}}},
    ]
    await http.write("/v1/txn", operations)
    (row,) = json.loads((await http.send_request("/v1/health/service/web")).body)
    assert (row["Service"]["TaggedAddresses"], row["Checks"][0]["Type"]) == (tagged, "http")


async def test_a_transaction_registers_a_proxy() -> None:
    """Consul 1.16 does so, too. 1.8 stored an ordinary service instead."""
    http = HttpInMemory()
    proxy = {"DestinationServiceName": "web"}
    service = {"Service": "sidecar", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
    await http.write("/v1/catalog/register", NODE)
    await http.write("/v1/txn", [{"Service": {"Verb": "set", "Node": "n", "Service": service}}])
    (row,) = json.loads((await http.send_request("/v1/health/connect/web")).body)
    assert row["Service"]["ID"] == "sidecar"
