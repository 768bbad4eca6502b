"""Requests as Consul's official Go client writes them, in the versions that are in use."""

import json
from typing import Any

import pytest

from proconsul.rpc import methods
from tests.support.http_requests import make, put, send_request

CHECK_DEFINITION_1_20 = {
    "HTTP": "", "Header": None, "Method": "", "Body": "", "TLSServerName": "",
    "TLSSkipVerify": False, "TCP": "", "TCPUseTLS": False, "UDP": "", "GRPC": "", "OSService": "",
    "GRPCUseTLS": False, "Interval": "10s", "Timeout": "1s", "DeregisterCriticalServiceAfter": "0s",
}  # fmt: skip
CHECK_1_20 = {
    "Node": "n1", "CheckID": "c", "Name": "c", "Status": "passing", "Notes": "", "Output": "",
    "ServiceID": "web", "ServiceName": "web", "ServiceTags": None, "Type": "", "ExposedPort": 0,
    "Definition": CHECK_DEFINITION_1_20, "CreateIndex": 0, "ModifyIndex": 0,
}  # fmt: skip
INDEXES = {"CreateIndex": 0, "ModifyIndex": 0}
SERVICE = {
    "ID": "web", "Service": "web", "Tags": None, "Meta": None, "Port": 80, "Address": "",
    "Weights": {"Passing": 1, "Warning": 1}, "EnableTagOverride": False, "ContentHash": "e0b1",
}  # fmt: skip


@pytest.mark.parametrize(
    ("path", "method", "body"),
    [
        (
            "catalog/deregister",
            methods.CATALOG_DEREGISTER,
            {"Node": "n1", "Address": "10.0.0.1", "Datacenter": "", "ServiceID": "web", "CheckID": ""},
        ),
        (
            "catalog/register",
            methods.CATALOG_REGISTER,
            {
                "ID": "", "Node": "n1", "Address": "10.0.0.1", "TaggedAddresses": None, "NodeMeta": None,
                "Datacenter": "", "Service": SERVICE, "Check": None, "Checks": [CHECK_1_20],
                "SkipNodeUpdate": False,
            },
        ),
        (
            "txn",
            methods.TXN_APPLY,
            [{"KV": None, "Node": None, "Service": None, "Check": {"Verb": "set", "Check": CHECK_1_20}}],
        ),
        (
            "query",
            methods.PREPARED_QUERY_APPLY,
            {
                "ID": "", "Name": "q", "Session": "", "Token": "", "DNS": {"TTL": ""},
                "Service": {
                    "Service": "web", "SamenessGroup": "", "Near": "", "IgnoreCheckIDs": None,
                    "Failover": {"NearestN": 0, "Datacenters": None, "Targets": None},
                    "OnlyPassing": False, "Tags": None, "NodeMeta": None, "ServiceMeta": None,
                    "Connect": False,
                },
                "Template": {"Type": "", "Regexp": "", "RemoveEmptyTags": False},
            },
        ),
    ],
)  # fmt: skip
async def test_requests_of_the_official_client_are_accepted(
    path: str, method: str, body: Any
) -> None:
    api, agent = make()
    agent.responses[method] = None
    verb = "POST" if path == "query" else "PUT"
    await send_request(api, verb, f"/v1/{path}", json.dumps(body))
    assert [called for called, _ in agent.calls] == [method]


@pytest.mark.parametrize(
    ("path", "method", "body"),
    [
        ("coordinate/update", methods.COORDINATE_UPDATE, {"Node": "n", "Segment": "", "Coord": None}),
        (
            "session/create", methods.SESSION_APPLY,
            {"NodeChecks": [], "Name": "s", "LockDelay": "15000ms", "Behavior": "delete", "TTL": "10s"},
        ),
        (
            "operator/autopilot/configuration", methods.OPERATOR_AUTOPILOT_SET_CONFIGURATION,
            {
                "CleanupDeadServers": True, "LastContactThreshold": "200ms", "MaxTrailingLogs": 250,
                "MinQuorum": 0, "ServerStabilizationTime": "10s", "RedundancyZoneTag": "",
                "DisableUpgradeMigration": False, "UpgradeVersionTag": "", **INDEXES,
            },
        ),
        (
            "connect/ca/configuration", methods.CONNECT_CA_CONFIGURATION_SET,
            {
                "Provider": "consul", "Config": {"LeafCertTTL": "72h"}, "State": None,
                "ForceWithoutCrossSigning": False, **INDEXES,
            },
        ),
        (
            "acl/policy", methods.ACL_POLICY_SET,
            {
                "ID": "", "Name": "p", "Description": "", "Rules": "", "Datacenters": None,
                "Hash": None, **INDEXES,
            },
        ),
        ("acl/role", methods.ACL_ROLE_SET,
         {"ID": "", "Name": "r", "Description": "", "Hash": None, **INDEXES}),
        (
            "acl/token", methods.ACL_TOKEN_SET,
            {
                "AccessorID": "", "SecretID": "", "Description": "", "Local": False,
                "ExpirationTTL": 3600 * 10**9, "CreateTime": "0001-01-01T00:00:00Z", **INDEXES,
            },
        ),
        (
            "config", methods.CONFIG_ENTRY_APPLY,
            {"Kind": "service-defaults", "Name": "web", "MeshGateway": {}, "Expose": {}, **INDEXES},
        ),
        (
            "config", methods.CONFIG_ENTRY_APPLY,
            {
                "Kind": "ingress-gateway", "Name": "in", "TLS": {"Enabled": False}, **INDEXES,
                "Listeners": [{"Port": 80, "Protocol": "http", "Services": [{"Name": "web", "Hosts": None}]}],
            },
        ),
    ],
)  # fmt: skip
async def test_fields_that_the_official_client_left_unset_do_no_harm(
    path: str, method: str, body: dict[str, Any]
) -> None:
    api, agent = make(acl_enabled=True)
    agent.responses[method] = None
    await send_request(api, "PUT", f"/v1/{path}", json.dumps(body))
    assert [called for called, _ in agent.calls] == [method]


def test_a_service_of_a_later_client_is_taken() -> None:
    api, agent = make()
    check = {"TTL": "10s", "H2PING": "", "OSService": "", "TLSServerName": "", "UDP": ""}
    body = {"Name": "web", "Port": 80, "Check": check, "SocketPath": "", "Locality": None}
    assert put(api, "/v1/agent/service/register", body).status == 200
    assert agent.local.services()["web"].port == 80


@pytest.mark.parametrize(
    "body",
    [{"Node": "n1", "Addresses": "10.0.0.1"}, {"Node": "n1", "Partition": "x"}, {"Node": "n1", "bogus": ""}],
)  # fmt: skip
def test_unknown_fields_that_say_something_are_refused(body: dict[str, str]) -> None:
    response = put(make()[0], "/v1/catalog/deregister", body)
    assert response.status == 400
    assert response.body.startswith(b"Request decode failed: json: unknown field")


def test_a_namespace_is_refused_with_the_reason() -> None:
    response = put(make()[0], "/v1/catalog/deregister", {"Node": "n1", "Namespace": "x"})
    assert response.body == (
        b'Request decode failed: json: unknown field "Namespace" - '
        b"Namespaces are a Consul Enterprise feature"
    )
