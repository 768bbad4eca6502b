"""Config entries and proxies are refused if they would be amplified too much."""

import pytest

from proconsul.domain.catalog import types as catalog
from proconsul.domain.catalog.bounds import excess_in_entry, excess_in_service
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.entry import InvalidEntryError, meta_problems
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPPermission,
    IntentionPermission,
)
from proconsul.domain.mesh.discovery_chain.graph import COST_MAX, ChainTooLargeError, Graph
from proconsul.domain.mesh.discovery_chain.types import ChainEntries

LONG = "x" * 4097
REPEATED_DENIALS = (
    *[IntentionPermission("deny", IntentionHTTPPermission(path_prefix="/" * 256))] * 50,
    *[IntentionPermission("allow", IntentionHTTPPermission(path_prefix="/"))] * 50,
)


def _ingress(name: str, hosts: list[str]) -> c.ConfigEntry:
    services = [c.IngressService(name=name, hosts=hosts)]
    listener = c.IngressListener(port=1, protocol="http", services=services)
    return c.IngressGatewayConfigEntry(name="gateway", listeners=[listener])


def test_only_the_first_problems_of_metadata_are_reported() -> None:
    assert len([*meta_problems({f"{number}{'Ж' * 490}": "" for number in range(1000)})]) < 16


def test_a_host_that_is_too_long_is_not_split_into_labels() -> None:
    with pytest.raises(InvalidEntryError, match="must be a valid DNS hostname"):
        _ingress("web", ["a." * 1000 + "\ud800"]).validate()  # the last label cannot be encoded


@pytest.mark.parametrize(
    "entry",
    [
        _ingress(LONG, []),
        c.TerminatingGatewayConfigEntry(services=[c.LinkedService(name=LONG)]),
        c.ServiceSplitterConfigEntry(splits=[c.ServiceSplit(service=LONG), c.ServiceSplit()]),
        c.ServiceResolverConfigEntry(redirect=c.ServiceResolverRedirect(service=LONG)),
        c.ServiceResolverConfigEntry(failover={"*": c.ServiceResolverFailover(datacenters=[LONG])}),
    ],
)
def test_long_names_in_config_entries_are_refused(entry: c.ConfigEntry) -> None:
    assert "at most 4096" in str(excess_in_entry(entry))


@pytest.mark.parametrize(
    "proxy",
    [
        catalog.ConnectProxyConfig(upstreams=[catalog.Upstream(destination_name=LONG)]),
        catalog.ConnectProxyConfig(
            expose=catalog.ExposeConfig(paths=[catalog.ExposePath(path=LONG)])
        ),
    ],
)
def test_long_names_in_proxies_are_refused(proxy: catalog.ConnectProxyConfig) -> None:
    assert "at most 4096" in str(excess_in_service(catalog.NodeService(proxy=proxy)))


def test_permissions_that_repeat_long_denials_are_refused() -> None:
    source = c.SourceIntention(name="api", permissions=[*REPEATED_DENIALS])
    with pytest.raises(InvalidEntryError, match="repeats the denials"):
        c.ServiceIntentionsConfigEntry(name="web", sources=[source]).normalize().validate()


def test_the_splits_behind_each_route_count_towards_the_size_of_a_chain() -> None:
    splits = [c.ServiceSplit(weight=0.5, service=f"s{number}") for number in range(200)]
    stored: dict[tuple[str, str], c.ConfigEntry] = {
        (c.PROXY_DEFAULTS, "global"): c.ProxyConfigEntry(config={"protocol": "http"}),
        (c.SERVICE_ROUTER, "web"): c.ServiceRouterConfigEntry(routes=[c.ServiceRoute()] * 200),
        (c.SERVICE_SPLITTER, "web"): c.ServiceSplitterConfigEntry(splits=splits),
    }
    entries = ChainEntries.of(lambda kind, name: stored.get((kind, name)))
    graph = Graph("web", "dc1", entries, cost_max=COST_MAX)
    start = graph.assemble()
    with pytest.raises(ChainTooLargeError):
        graph.spend_on_routes(start)
