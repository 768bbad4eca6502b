"""The default namespace and partition are accepted everywhere. Missing features are refused by name."""

from __future__ import annotations

from typing import Any

import pytest

from proconsul.config.decode import decode
from proconsul.config.errors import SettingError
from proconsul.config.schema import SERVICE
from proconsul.domain.mesh.config_entries.forms import from_map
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
            "config",
            {"Kind": "proxy-defaults", "EnvoyExtensions": [{"Name": "a"}]},
            "envoy extensions",
        ),
        ("config", {"Kind": "http-route"}, "api gateway"),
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
