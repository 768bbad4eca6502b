"""Listeners and clusters that operators write as JSON."""

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.domain.catalog.types import ConnectProxyConfig, Upstream
from proconsul.mesh.envoy.escape_hatches import has_resources, parse_resource
from proconsul.mesh.envoy.settings import Settings


def test_settings_give_their_messages_or_errors() -> None:
    proxy = ConnectProxyConfig(
        config={"Envoy_Local_Cluster_JSON": '{"name": "own"}', "protocol": "http"},
        upstreams=[Upstream(config={"envoy_listener_json": "{"}), Upstream()],
    )
    assert has_resources(proxy)
    assert proxy.upstreams is not None
    own = Settings(proxy.config)
    upstream = Settings(proxy.upstreams[0].config)
    assert (
        parse_resource(own, "envoy_local_cluster_json", Cluster).name,
        own.text("protocol"),
    ) == (
        "own",
        "http",
    )
    with pytest.raises(ValueError, match="correct envoy_listener_json"):
        parse_resource(upstream, "envoy_listener_json", Listener)


@pytest.mark.ci
def test_other_settings_need_no_parsing() -> None:
    assert not has_resources(
        ConnectProxyConfig(config={"protocol": "http"}, upstreams=[Upstream()])
    )
