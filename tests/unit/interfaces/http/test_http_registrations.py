"""Registrations, and what an agent says of itself. Texts and shapes are of Consul 1.8.7."""

import asyncio
import json
from urllib.parse import quote

import pytest

from proconsul.domain.catalog import types as c
from proconsul.domain.errors import DomainError
from proconsul.rpc import methods
from tests.support.http_requests import get, make, put, send_request


def test_catalog_register() -> None:
    api, agent = make()
    agent.responses[methods.CATALOG_REGISTER] = None
    body = {
        "node": "n1", "Address": "1.1.1.1", "NodeMeta": {"a": "b"},
        "Service": {"Service": "web", "Proxy": {"destination_service_name": "x"}},
        "Check": {"Name": "c", "Definition": {"Interval": "10s", "Timeout": 5}},
    }  # fmt: skip
    assert put(api, "/v1/catalog/register", body).body == b"true"
    request = agent.calls[-1][1]
    assert (request.node, request.datacenter, request.node_meta) == ("n1", "dc1", {"a": "b"})
    assert request.check.definition.interval_ns == 10**10
    assert request.check.definition.timeout_ns == 5
    assert request.service.proxy.destination_service_name == "x"
    agent.responses[methods.CATALOG_REGISTER] = DomainError("Must provide node")
    refused = put(api, "/v1/catalog/register", "{}")
    assert (refused.status, refused.body) == (500, b"Must provide node")


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ("", "Request decode failed: EOF"),
        ("{", "Request decode failed: unexpected EOF"),
        ("{}", "Missing service name"),
        (
            '{"Name":5}',
            "Request decode failed: "
            "json: cannot unmarshal number into Go struct field .Name of type string",
        ),
        ('{"Name":"a","Bogus":1}', 'Request decode failed: json: unknown field "Bogus"'),
        (
            '{"Name":"a","Port":"80"}',
            "Request decode failed: "
            "json: cannot unmarshal string into Go struct field .Port of type int",
        ),
        (
            '{"Name":"a","Check":{"Interval":"x"}}',
            'Request decode failed: time: invalid duration "x"',
        ),
        (
            '{"Name":"b","Check":{"HTTP":"http://x"}}',
            "Invalid check: Interval must be > 0 for Script, HTTP, or TCP checks",
        ),
        (
            '{"Name":"b","Check":{"Interval":"1s","TTL":"1s"}}',
            "Invalid check: Interval and TTL cannot both be specified",
        ),
        (
            '{"Name":"b","Check":{"Status":"bad","TTL":"1s"}}',
            "Status for checks must 'passing', 'warning', 'critical'",
        ),
        ('{"Name":"b","Address":"0.0.0.0"}', "Invalid service address"),
        (
            '{"Name":"b","Weights":{"Passing":-1,"Warning":1}}',
            "Invalid Weights: Passing must be greater than 0",
        ),
        (
            '{"Name":"b","Meta":{"a b":"1"}}',
            "Invalid Service Meta: Couldn't load metadata pair ('a b', '1'): "
            "Key contains invalid characters",
        ),
        (
            '{"Name":"b","Kind":"mesh-gateway"}',
            "1 error occurred:\n\t* Port must be non-zero for a mesh-gateway\n\n",
        ),
        (
            '{"Name":"b","Kind":"connect-proxy"}',
            "2 errors occurred:\n\t* Proxy.DestinationServiceName must be non-empty for Connect "
            "proxy services\n\t* Port must be set for a Connect proxy\n\n",
        ),
        (
            '{"Name":"b","Kind":"connect-proxy","Port":1,"Proxy":{"DestinationServiceName":"x",'
            '"Upstreams":[{"LocalBindPort":3}]}}',
            "1 error occurred:\n\t* upstream destination name cannot be empty\n\n",
        ),
        (
            '{"Name":"b","Kind":"connect-proxy","Port":1,"Proxy":{"DestinationServiceName":"x",'
            '"Upstreams":[{"DestinationName":"a","LocalBindPort":3},'
            '{"DestinationName":"b","LocalBindPort":3}],"Expose":{"Paths":[{"Path":"/x"}]}}}',
            "2 errors occurred:\n\t* upstreams cannot contain duplicates by local bind address and port; "
            '"127.0.0.1:3" is specified twice\n\t* expose.paths: invalid listener port: 0\n\n',
        ),
    ],
)
def test_registrations_that_are_refused(body: str, text: str) -> None:
    response = put(make()[0], "/v1/agent/service/register", body)
    assert (response.status, response.body.decode()) == (400, text)


@pytest.mark.parametrize(("kind", "text"), [("service", b"ServiceID"), ("check", b"CheckID")])
def test_nothing_is_deregistered_without_an_id(kind: str, text: bytes) -> None:
    response = put(make()[0], f"/v1/agent/{kind}/deregister/")
    assert (response.status, response.body) == (500, text + b" missing")


def test_a_service_with_slashes_in_its_id_can_be_removed() -> None:
    api, agent = make()
    for target in ("a//b", "a%2F%2Fb"):
        assert put(api, "/v1/agent/service/register", {"Name": "x", "ID": "a//b"}).status == 200
        assert get(api, f"/v1/agent/service/{target}").status == 200
        assert put(api, f"/v1/agent/service/deregister/{target}").status == 200
        assert agent.local.services() == {}


@pytest.mark.parametrize(
    "service_id",
    ["a\tb", "a\nb", "\u200bz", "..", "a/../b", "a%2Fb", "a b", "a?b#c", "é", "x" * 1000],
)
def test_every_id_that_can_be_registered_can_be_removed(service_id: str) -> None:
    api, agent = make()
    assert put(api, "/v1/agent/service/register", {"Name": "x", "ID": service_id}).status == 200
    escaped = quote(service_id, safe="").replace(".", "%2E")
    assert put(api, f"/v1/agent/service/deregister/{escaped}").status == 200
    assert agent.local.services() == {}


def test_service_registration_in_snake_case() -> None:
    api, agent = make()
    body = {
        "name": "a", "port": 80, "check": {"ttl": "10s", "deregister_critical_service_after": "1m"},
        "checks": [{"args": ["x"], "interval": 10**9, "ServiceID": "ignored"}],
        "tagged_addresses": {"wan": {"address": "1.2.3.4", "port": 5}}, "enable_tag_override": True,
        "token": "t",
    }  # fmt: skip
    assert put(api, "/v1/agent/service/register?replace-existing-checks", body).status == 200
    definition, how = agent.calls[-1][1]
    assert how == {"replace_existing_checks": True, "token": ""}
    assert definition.token == "t"
    assert [check.kind for check in definition.checks] == ["ttl", "script"]
    assert definition.checks[0].deregister_critical_service_after_ns == 60 * 10**9
    response = get(api, "/v1/agent/services")
    assert response.body == (
        b'{"a":{"ID":"a","Service":"a","Tags":[],"Meta":{},"Port":80,"Address":"",'
        b'"TaggedAddresses":{"wan":{"Address":"1.2.3.4","Port":5}},'
        b'"Weights":{"Passing":1,"Warning":1},"EnableTagOverride":true,"Datacenter":"dc1"}}'
    )


def test_checks_of_the_agent() -> None:
    api, agent = make()
    for body, text in (
        ("{}", b"Missing check name"),
        ('{"Name":"x"}', b"Invalid check: TTL must be > 0 for TTL checks"),
        ('{"Name":"x","Status":"q"}', b"Bad check status"),
    ):
        assert put(api, "/v1/agent/check/register", body).body == text
    refused = put(api, "/v1/agent/check/register", '{"Name":"x","TTL":"15s","service_id":"q"}')
    assert (refused.status, refused.body) == (500, b'ServiceID "q" does not exist')
    assert (
        put(api, "/v1/agent/check/register", {"id": "i", "Name": "x", "TTL": "15s"}).status == 200
    )
    assert put(api, "/v1/agent/check/warn/i?note=hm").status == 200
    shown = json.loads(get(api, "/v1/agent/checks").body)["i"]
    assert (shown["Status"], shown["Output"], shown["Type"]) == ("warning", "hm", "ttl")
    bad = put(api, "/v1/agent/check/update/i", '{"Status":"foo"}')
    assert bad.body == b"Invalid check status: 'foo'"
    assert put(api, "/v1/agent/check/update/i", '{"Status":"passing","Output":"o"}').status == 200
    assert agent.local.checks()["i"].status == "passing"


def test_local_service_health() -> None:
    api, agent = make()
    agent.local.add_service(c.NodeService(id="a", service="web"))
    agent.local.add_check(c.HealthCheck(check_id="c", service_id="a", status="warning"), now=0)
    response = get(api, "/v1/agent/health/service/id/a")
    assert response.status == 429
    assert b"X-Consul-Reason: warning\r\n" in response.head
    text = get(api, "/v1/agent/health/service/name/web?format=text")
    assert (text.status, text.body) == (429, b"warning")
    missing = get(api, "/v1/agent/health/service/id/b")
    assert missing.status == 404
    assert missing.body == b'{"AggregatedStatus":"critical","Service":null,"Checks":null}'


@pytest.mark.parametrize("path", ["id/a", "name/web"])
@pytest.mark.parametrize(("token", "shown"), [("narrow", 0), ("wide", 2)])
def test_local_health_shows_the_texts_of_node_checks_only_with_the_permission_to_read_the_node(
    path: str, token: str, shown: int
) -> None:
    api, agent = make()
    agent.local.add_service(c.NodeService(id="a", service="web"))
    disk = c.HealthCheck(check_id="disk", status="warning", output="secret", notes="secret")
    agent.local.add_check(disk, now=0)
    response = get(api, f"/v1/agent/health/service/{path}?token={token}")
    assert (response.status, response.body.count(b"secret")) == (429, shown)


async def test_agent_service_blocks_by_hash() -> None:
    api, agent = make()
    agent.local.add_service(c.NodeService(id="a", service="web"))
    first = await send_request(api, "GET", "/v1/agent/service/a")
    content_hash = json.loads(first.body)["ContentHash"]
    assert f"X-Consul-Contenthash: {content_hash}".encode() in first.head
    waiting = asyncio.create_task(
        send_request(api, "GET", f"/v1/agent/service/a?hash={content_hash}&wait=5s")
    )
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    assert not waiting.done()
    agent.local.add_service(c.NodeService(id="a", service="web", port=1))
    assert json.loads((await waiting).body)["Port"] == 1


def test_members_and_self() -> None:
    api, _ = make()
    shown = json.loads(get(api, "/v1/agent/members?wan=1").body)[0]
    assert list(shown) == [
        "Name", "Addr", "Port", "Tags", "Status", "ProtocolMin", "ProtocolMax", "ProtocolCur",
        "DelegateMin", "DelegateMax", "DelegateCur",
    ]  # fmt: skip
    assert json.loads(get(api, "/v1/agent/self").body)["Member"]["Name"] == "n1"


@pytest.mark.parametrize(
    "address",
    [
        "10.9.0.3:8080", "db.example.com:5432", "[fd00::1]:80", ":8080", "http://db", "10.9.0.0/24",
        "10.9.0.256", "fd00::1::2", "10.9.0.3 ", "db1,db2", "[db]",
    ],
)  # fmt: skip
def test_an_address_that_is_no_host_is_refused_by_each_route(address: str) -> None:
    api, agent = make()
    service = {"Service": "web", "Address": address}
    for path, body in (
        ("agent/service/register", {"Name": "web", "Address": address}),
        (
            "agent/service/register",
            {"Name": "web", "TaggedAddresses": {"wan": {"Address": address}}},
        ),
        (
            "agent/service/register",
            {"Name": "web", "Connect": {"SidecarService": {"Address": address}}},
        ),
        ("catalog/register", {"Node": "n", "Address": "10.9.0.1", "Service": service}),
        ("txn", json.dumps([{"Service": {"Verb": "set", "Node": "n", "Service": service}}])),
    ):
        refused = put(api, f"/v1/{path}", body)
        assert refused.status == 400
        assert refused.body.decode().startswith(f"Invalid service address {address}: ")
    assert agent.calls == []


@pytest.mark.parametrize(
    "address",
    [
        "",
        "fd00::1",
        "[fd00::1]",
        "fe80::1%eth0",
        "my_db.example.com.",
        "4f2a9c",
        "unix:///run/db.sock",
    ],
)
def test_the_addresses_of_working_clients_are_accepted(address: str) -> None:
    api, agent = make()
    agent.responses[methods.CATALOG_REGISTER] = None
    tagged = {"grpc": {"Address": "grpc://10.9.0.3:9000"}}
    service = {"Service": "web", "Address": address, "TaggedAddresses": tagged}
    assert put(api, "/v1/catalog/register", {"Node": "n", "Service": service}).status == 200
