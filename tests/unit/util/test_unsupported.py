"""The default namespace and partition are accepted everywhere. Missing features are refused by name."""

import json
from typing import Any

import pytest

from proconsul.config.decode import decode
from proconsul.config.errors import SettingError
from proconsul.config.schema import SERVICE
from proconsul.domain.base import encode
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.requirements import requirements
from proconsul.wire.msgpack import unpack_text
from tests.support.http_requests import get, make, put

DEFAULT = {"Namespace": "default", "partition": "default"}


def test_the_default_namespace_and_partition_are_dropped_at_any_depth() -> None:
    gateway = {"Kind": "terminating-gateway", "Name": "out"}
    spelled = from_map({**gateway, **DEFAULT, "Services": [{"Name": "db", **DEFAULT}]})
    assert spelled == from_map({**gateway, "Services": [{"Name": "db"}]})
    assert decode({**DEFAULT, "check": DEFAULT}, SERVICE, "") == {"check": {}}
    api, agent = make()
    body = {"Name": "web", "Meta": {"namespace": "a"}, "Check": {"TTL": "1s", **DEFAULT}, **DEFAULT}
    assert put(api, "/v1/agent/service/register?ns=default&partition=default", body).status == 200
    assert agent.local.services()["web"].meta == {"namespace": "a"}
    assert get(api, "/v1/agent/services?ns=*", X_Consul_Partition="default").status == 200


@pytest.mark.parametrize(
    ("path", "body", "feature"),
    [
        ("kv/a?ns=*", "", "namespaces"),
        ("kv/a?peer=default", "", "no rows of peers"),
        ("agent/leave?partition=a", "", "partitions"),
        ("connect/intentions/a", {"SourceNS": "a"}, "namespaces"),
        ("session/create", {"Namespace": "a"}, "namespaces"),
        ("txn", [{"KV": {"Verb": "set", "Key": "a", "Namespace": "a"}}], "namespaces"),
        ("catalog/register", {"Node": "a", "PeerName": "a"}, "cluster peering"),
        ("config", {"Kind": "service-intentions", "Partition": "a"}, "partitions"),
        ("config", {"Kind": "service-resolver", "Redirect": {"Namespace": "a"}}, "namespaces"),
        (
            "agent/service/register",
            {"Name": "a", "Proxy": {"EnvoyExtensions": [{"Name": "a"}]}},
            "envoy extensions",
        ),
        ("config", {"Kind": "service-splitter", "Splits": [{"Partition": "a"}]}, "partitions"),
        (
            "agent/service/register",
            {"Proxy": {"Upstreams": [{"DestinationPartition": "a"}]}},
            "partitions",
        ),
        ("config", {"Kind": "sameness-group"}, "sameness groups"),
    ],
)
def test_a_request_for_a_missing_feature_names_it(path: str, body: Any, feature: str) -> None:
    api, agent = make()
    response = put(api, f"/v1/{path}", body)
    assert response.status == 400
    assert feature in response.body.decode().lower()
    assert agent.calls == []


@pytest.mark.parametrize(
    ("proxy", "error"),
    [
        ({"envoy_extensions": [{"name": "builtin/lua"}]}, "envoy_extensions.*Envoy extensions"),
    ],
)
def test_a_file_that_needs_a_missing_feature_names_it(proxy: dict[str, Any], error: str) -> None:
    with pytest.raises(SettingError, match=error):
        decode({"proxy": proxy}, SERVICE, "web.hcl")


def test_routes_and_splits_keep_the_default_partition_beside_any_server() -> None:
    names = {"Namespace": "default", "Partition": "default"}
    router = from_map({"Kind": "service-router", "Routes": [{"Destination": names}]}).normalize()
    splitter = from_map({"Kind": "service-splitter", "Splits": [names]}).normalize()
    assert names.items() <= unpack_text(encode(router))["Routes"][0]["Destination"].items()
    assert names.items() <= unpack_text(encode(splitter))["Splits"][0].items()
    assert requirements([router, splitter]) == []


def test_an_upstream_keeps_the_default_partition() -> None:
    api, _ = make()
    names = {"DestinationNamespace": "default", "DestinationPartition": "default"}
    upstream = {"DestinationName": "db", "LocalBindPort": 1, **names}
    proxy = {"DestinationServiceName": "web", "Upstreams": [upstream]}
    body = {"Kind": "connect-proxy", "Name": "p", "Port": 2, "Proxy": proxy}
    assert put(api, "/v1/agent/service/register", body).status == 200
    (shown,) = json.loads(get(api, "/v1/agent/services").body)["p"]["Proxy"]["Upstreams"]
    assert names.items() <= shown.items()
