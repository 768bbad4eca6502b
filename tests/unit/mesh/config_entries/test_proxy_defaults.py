"""The name of proxy defaults, and the case of their keys."""

import pytest

from proconsul.domain.catalog.types import ConnectProxyConfig, NodeService
from proconsul.domain.mesh.config_entries.entry import ConfigEntryError
from proconsul.domain.mesh.config_entries.kinds import ProxyConfigEntry
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.resolve import merged
from proconsul.domain.mesh.requests import ServiceConfigRequest
from proconsul.rpc import methods
from tests.support.http_requests import make, send_request
from tests.support.why_support import Datacenter


async def test_another_name_does_not_stand_for_global() -> None:
    request = ConfigEntryRequest("", "dc1", ProxyConfigEntry(name="foobar"))
    for method in (methods.CONFIG_ENTRY_APPLY, methods.CONFIG_ENTRY_DELETE):
        with pytest.raises(ConfigEntryError, match='only "global"'):
            Datacenter("dc1").handle(method, request)
    api, agent = make()
    assert (
        b'only "global"'
        in (await send_request(api, "DELETE", "/v1/config/proxy-defaults/foobar")).body
    )
    assert not agent.calls


def test_the_key_of_the_protocol_may_have_capitals() -> None:
    server = Datacenter("dc1")
    server.configure("proxy-defaults", "global", Config={"Protocol": "http"})
    server.configure("service-splitter", "db", Splits=[{"Weight": 100}])  # tcp would refuse this
    server.configure("service-defaults", "web", Protocol="grpc")
    defaults = server.handle(
        methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG,
        ServiceConfigRequest(name="web", upstreams=["db"]),
    )
    assert defaults.upstream_configs == {"db": {"protocol": "http"}}
    assert defaults.proxy_config == {"protocol": "grpc"}
    own = NodeService(proxy=ConnectProxyConfig(config={"Protocol": "http2"}))
    assert merged(own, defaults).proxy.config == {"Protocol": "http2"}
