"""Divides a discovery chain's calls into shares, and describes conditions as config entries name them."""

from collections.abc import Iterator
from copy import replace
from typing import Any

from msgspec import UNSET, Struct

from proconsul.diagnostics.calls.report import DETAILS_MAX, shortened
from proconsul.domain.mesh.config_entries.kinds import ServiceRouteHTTPMatch
from proconsul.domain.mesh.discovery_chain import types as chains

_EVERY_REQUEST = (None, ServiceRouteHTTPMatch(), ServiceRouteHTTPMatch(path_prefix="/"))


def shares(chain: chains.CompiledDiscoveryChain) -> Iterator[tuple[str, chains.DiscoveryResolver]]:
    """Yields the resolvers that get calls, each with a description of these calls."""
    nodes = chain.nodes or {}
    routes = nodes[chain.start_node].routes or [chains.DiscoveryRoute(next_node=chain.start_node)]
    for number, route in enumerate(routes):
        match = route.definition.match.http if route.definition and route.definition.match else None
        is_last = (match and replace(match, case_insensitive=UNSET)) in _EVERY_REQUEST
        share = f"requests with {conditions(match)}"
        if is_last:
            share = "all other requests" if number else f"all {chain.protocol} calls"
        for split in nodes[route.next_node].splits or [chains.DiscoverySplit(100, route.next_node)]:
            if split.weight and (resolver := nodes[split.next_node].resolver):
                yield (share if split.weight == 100 else f"{split.weight:g}% of {share}"), resolver
        if is_last:
            return


def conditions(match: Struct | None) -> str:
    """Returns a text such as `PathPrefix=/admin Methods=[GET, PUT]`."""
    return shortened(_text(match) if match else "") or "any request"


def _text(value: Any) -> str:
    if isinstance(value, list):
        return f"[{', '.join(map(_text, value[:DETAILS_MAX]))}]"
    if not isinstance(value, Struct):
        return shortened(str(value))
    fields = (getattr(value, name) for name in value.__struct_fields__)
    named = zip(value.__struct_encode_fields__, fields, strict=True)
    return " ".join(f"{name}={_text(field)}" for name, field in named if field)
