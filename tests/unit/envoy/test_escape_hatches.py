"""Listeners and clusters that operators write as JSON are parsed before the steps that use them."""

from __future__ import annotations

import pytest
from google.protobuf import json_format

from proconsul.domain.catalog import ConnectProxyConfig, Upstream
from proconsul.envoy.escape_hatches import has_resources, parse_resource, with_parsed_resources
from proconsul.envoy.settings import Settings


def test_parsed_settings_give_their_messages_and_errors_without_parsing_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    proxy = ConnectProxyConfig(
        config={"Envoy_Local_Cluster_JSON": '{"name": "own"}', "protocol": "http"},
        upstreams=[Upstream(config={"envoy_listener_json": "{"}), Upstream()],
    )
    assert has_resources(proxy)
    parsed = with_parsed_resources(proxy)
    monkeypatch.delattr(json_format, "ParseDict")
    assert parsed.upstreams is not None
    own, upstream = Settings(parsed.config), Settings(parsed.upstreams[0].config)
    assert (parse_resource(own, "envoy_local_cluster_json").name, own.text("protocol")) == (
        "own",
        "http",
    )
    with pytest.raises(ValueError, match="correct envoy_listener_json"):
        parse_resource(upstream, "envoy_listener_json")


def test_other_settings_need_no_parsing() -> None:
    assert not has_resources(
        ConnectProxyConfig(config={"protocol": "http"}, upstreams=[Upstream()])
    )
