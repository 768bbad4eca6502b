"""Compiles config entries to the discovery chain that the API shows.

`graph` finds the nodes. This module merges splitters that lead to other splitters, applies the caller's
overrides, and converts the result to the form for clients (`agent/consul/discoverychain/compile.go`).
"""

from copy import replace
from itertools import product

from msgspec import UNSET

from proconsul.domain.catalog.types import MeshGatewayConfig, TransparentProxyConfig
from proconsul.domain.fields import Later
from proconsul.domain.golang.hashstructure import NamedStruct, go_hash
from proconsul.domain.mesh.config_entries.headers import merge_headers
from proconsul.domain.mesh.config_entries.kinds import (
    DEFAULT_NAMESPACE,
    ServiceResolverConfigEntry,
    ServiceResolverSubset,
    ServiceSplit,
)
from proconsul.domain.mesh.config_entries.load_balancer import HASH_POLICIES
from proconsul.domain.mesh.config_entries.service_splitter import normal_weight
from proconsul.domain.mesh.discovery_chain import types as t
from proconsul.domain.mesh.discovery_chain.graph import (
    COST_MAX,
    HTTP_PROTOCOLS,
    NO_RESOLVER,
    ChainError,
    Graph,
    GraphNode,
    Target,
)
from proconsul.domain.mesh.discovery_chain.nearest import add_nearest
from proconsul.domain.mesh.requests import DiscoveryChainRequest
from proconsul.util.goquote import go_quote

CONNECT_TIMEOUT_NS = 5_000_000_000
SPLITS_MAX = 10_000
"""The limit for one splitter after others were merged into it, since their splits multiply."""
MERGED_SPLITS_MAX = 100_000
"""The limit for all splitters of a chain together."""
_NO_INSTANCE = ServiceResolverSubset(filter='Service.Service == ""')
"""Agents of Consul 1.8 ignore the peer of a target, and would call the local service of that name."""

type Splits = dict[str, list[t.DiscoverySplit]]
"""The splits by the key of their splitter."""


def compile_chain(request: t.CompileRequest, entries: t.ChainEntries) -> t.CompiledDiscoveryChain:
    """Returns the chain of `request.service`. Raises `ChainError`."""
    override = request.override_protocol
    graph = Graph(
        request.service,
        request.datacenter,
        entries,
        plain=bool(override) and override not in HTTP_PROTOCOLS,
        cost_max=2 * COST_MAX,  # the leader's check does not count the merging of splits
        partition=request.partition,
    )
    start = graph.assemble()
    add_nearest(graph, request, entries)
    splits = _merged_splits(request, graph)
    nodes = {
        key: _shown_node(graph.nodes[key], splits.get(key), request, entries)
        for key in sorted(_reachable(start, splits))
    }
    targets = {
        key: _shown_target(graph.targets[key], request, entries) for key in sorted(graph.targets)
    }
    chain = t.CompiledDiscoveryChain(
        service_name=request.service,
        namespace=DEFAULT_NAMESPACE,
        datacenter=request.datacenter,
        customization_hash=_customization(request, entries, graph),
        protocol=override or graph.protocol,
        start_node=start.key,
        nodes=nodes,
        targets=targets,
    )
    if not request.partition:
        return chain
    for key in splits.keys() & nodes.keys():  # the routes of a splitter need the policy for hashing
        balancers = (nodes[split.next_node].load_balancer for split in splits[key])
        hashing = (found for found in balancers if found and found.policy in HASH_POLICIES)
        if balancer := next(hashing, None):
            graph.spend_on_copy(balancer)
            nodes[key] = replace(nodes[key], load_balancer=balancer)
    first = nodes[start.key].resolver
    defaults = entries.service(request.service)
    return replace(
        chain,
        partition=request.partition,
        default=bool(first and first.default and targets[first.target].service == request.service),
        service_meta=defaults.meta if defaults else None,
        envoy_extensions=[
            row
            for entry in (entries.proxy, defaults)
            if entry
            for row in entry.envoy_extensions or ()
        ],
    )


def _merged_splits(request: t.CompileRequest, graph: Graph) -> Splits:
    """Returns the splits of all splitters, merged so that none leads to another splitter."""
    splits = {
        node.key: [
            t.DiscoverySplit(
                normal_weight(split.weight),
                key,
                split if request.partition or split.changes_headers else UNSET,
            )
            for split, key in node.splits
        ]
        for node in graph.nodes.values()
        if node.type == t.SPLITTER
    }
    count = 0
    changed = True
    while changed:
        changed = False
        for key, own in splits.items():
            inner = [splits[split.next_node] for split in own if split.next_node in splits]
            if inner:
                more = sum(map(len, inner)) - len(inner)
                count = count + more
                changed = True
                if len(own) + more > SPLITS_MAX or count > MERGED_SPLITS_MAX:
                    raise ChainError(
                        f"discovery chain {go_quote(request.service)} splits requests into more than "
                        f"{SPLITS_MAX} parts"
                    )
                splits[key] = _merged(own, splits, graph)
    return splits


def _merged(own: list[t.DiscoverySplit], splits: Splits, graph: Graph) -> list[t.DiscoverySplit]:
    """Returns `own`, with the splits of each splitter in place of the split that leads to it."""
    merged: list[t.DiscoverySplit] = []
    for split in own:
        if split.next_node not in splits:
            merged.append(split)
        for inner in splits.get(split.next_node, ()):
            weight = normal_weight(split.weight * inner.weight / 100)
            definition = _merged_headers(split.definition, inner.definition)
            if definition and definition.changes_headers:
                graph.spend_on_copy(definition)
            merged.append(t.DiscoverySplit(weight, inner.next_node, definition))
            graph.spend(len(inner.next_node) // 4)  # the response repeats the key
    return merged


def _merged_headers(outer: Later[ServiceSplit], inner: Later[ServiceSplit]) -> Later[ServiceSplit]:
    if not outer or not inner:
        return outer or inner
    return replace(
        inner,
        request_headers=merge_headers(outer.request_headers, inner.request_headers),
        response_headers=merge_headers(outer.response_headers, inner.response_headers),
    )


def _reachable(start: GraphNode, splits: Splits) -> set[str]:
    """Returns the keys of the nodes that remain after merging."""
    found = {start.key, *(key for _, key in start.routes)}
    for key in found & splits.keys():
        found.update(split.next_node for split in splits[key])
    return found


def _shown_node(
    node: GraphNode,
    splits: list[t.DiscoverySplit] | None,
    request: t.CompileRequest,
    entries: t.ChainEntries,
) -> t.DiscoveryGraphNode:
    resolver = None
    entry = NO_RESOLVER
    if node.target is not None:
        entry = entries.resolver(node.target.service) or NO_RESOLVER
        resolver = t.DiscoveryResolver(
            default=_is_default(entry),
            connect_timeout_ns=max(request.override_connect_timeout_ns, 0) or _timeout_ns(entry),
            target=node.target.id,
            failover=_shown_failover(node),
            request_timeout_ns=entry.request_timeout_ns or UNSET,
        )
    routes = [t.DiscoveryRoute(route, key) for route, key in node.routes]
    return t.DiscoveryGraphNode(
        type=node.type,
        name=node.name,
        routes=routes or None,
        splits=splits or None,
        resolver=resolver,
        load_balancer=entry.load_balancer or UNSET,
    )


def _shown_failover(node: GraphNode) -> t.DiscoveryFailover | None:
    if node.nearest is None:
        return t.DiscoveryFailover(list(node.failover)) if node.failover else None
    # It stays even without targets. Otherwise Envoy's listener would change with them.
    return t.DiscoveryFailover(
        targets=[key for key, neighbor in node.nearest if neighbor.reachable],
        nearest=True,
        unreachable=[key for key, neighbor in node.nearest if not neighbor.reachable],
    )


def _shown_target(
    target: Target, request: t.CompileRequest, entries: t.ChainEntries
) -> t.DiscoveryTarget:
    resolver = entries.resolver(target.service) or NO_RESOLVER
    labels = (target.subset, target.service, target.namespace, target.datacenter)
    name = f"{'.'.join(filter(None, labels))}.internal.{request.trust_domain}"
    external_sni = _external_sni(target, entries)
    mode = _gateway_mode(target, request, entries)
    mode = "" if mode is None else request.override_mesh_gateway or mode
    if target.datacenter != request.use_datacenter and entries.roles.is_branch(target.datacenter):
        mode = "local"  # Sidecars dial no address that a branch has chosen.
    shown = t.DiscoveryTarget(
        id=target.id,
        service=target.service,
        service_subset=target.subset,
        namespace=target.namespace,
        datacenter=target.datacenter,
        mesh_gateway=MeshGatewayConfig(mode),
        subset=(resolver.subsets or {}).get(target.subset, ServiceResolverSubset()),
        external=bool(external_sni),
        sni=external_sni or name,
        name=name,
        round_trip_ms=target.neighbor.round_trip_ms if target.neighbor else UNSET,
    )
    if target.peer:
        shown = replace(shown, peer=target.peer, sni="", name="")
    if not request.partition:
        return replace(shown, subset=_NO_INSTANCE) if target.peer else shown
    layers = () if external_sni else (entries.service(target.service), entries.proxy)
    is_direct = any(
        row and row.transparent_proxy and row.transparent_proxy.dialed_directly for row in layers
    )
    return replace(
        shown,
        partition=request.partition,
        connect_timeout_ns=max(request.override_connect_timeout_ns, 0) or _timeout_ns(resolver),
        transparent_proxy=TransparentProxyConfig(dialed_directly=is_direct),
    )


def _external_sni(target: Target, entries: t.ChainEntries) -> str:
    defaults = entries.service(target.service)
    return "" if defaults is None or target.peer else defaults.external_sni


def _gateway_mode(target: Target, request: t.CompileRequest, entries: t.ChainEntries) -> str | None:
    """Returns the gateway mode that config entries set for a target; None if it needs no gateway."""
    # In today's form, local targets have a mode too, and proxies ignore it.
    is_local = target.datacenter == request.use_datacenter and not request.partition
    if is_local or _external_sni(target, entries):
        return None
    defaults = entries.service(target.service)
    proxy = entries.proxy
    own = "" if defaults is None else defaults.mesh_gateway.mode
    configured = own or ("" if proxy is None else proxy.mesh_gateway.mode)
    return configured or (target.neighbor.gateway_mode if target.neighbor else "")


def _timeout_ns(resolver: ServiceResolverConfigEntry) -> int:
    return resolver.connect_timeout_ns if resolver.connect_timeout_ns > 0 else CONNECT_TIMEOUT_NS


def _is_default(resolver: ServiceResolverConfigEntry) -> bool:
    return not (
        resolver.default_subset
        or resolver.subsets
        or resolver.redirect is not None
        or resolver.failover
        or resolver.connect_timeout_ns
        or resolver.request_timeout_ns
        or resolver.load_balancer
    )


def _customization(request: t.CompileRequest, entries: t.ChainEntries, graph: Graph) -> str:
    """Returns a hash of the overrides that changed the chain; "" if none did."""
    mode = request.override_mesh_gateway
    timeout_ns = request.override_connect_timeout_ns

    def has_other_mode(target: Target) -> bool:
        return _gateway_mode(target, request, entries) not in (None, mode)

    def has_other_timeout(target: Target) -> bool:
        return _timeout_ns(entries.resolver(target.service) or NO_RESOLVER) != timeout_ns

    targets = graph.targets.values()
    has_other_protocol = graph.is_reduced or request.override_protocol != graph.protocol
    # The names of clusters must not change when datacenters come and go.
    has_nearest = any(node.nearest is not None for node in graph.nodes.values())
    used = (
        mode if mode and (has_nearest or any(map(has_other_mode, targets))) else "",
        request.override_protocol if has_other_protocol else "",
        timeout_ns if timeout_ns > 0 and any(map(has_other_timeout, targets)) else 0,
    )
    return customization_hash(*used) if any(used) else ""


def with_stable_hash(
    chain: t.CompiledDiscoveryChain, request: DiscoveryChainRequest, datacenter: str
) -> t.CompiledDiscoveryChain:
    """Removes the gateway mode from the hash if all targets are in `datacenter`, where it has no effect.

    Only today's form counts it there. Clusters would be renamed, and their connections closed, whenever
    an agent moves between a server of Consul and one of ours.
    """
    if chain.partition and all(
        row.datacenter == datacenter for row in (chain.targets or {}).values()
    ):
        for used in product(
            ("", request.override_protocol), (0, request.override_connect_timeout_ns)
        ):
            if chain.customization_hash == customization_hash(
                request.override_mesh_gateway.mode, *used
            ):
                return replace(
                    chain, customization_hash=customization_hash("", *used) if any(used) else ""
                )
    return chain


def customization_hash(gateway_mode: str, protocol: str, connect_timeout_ns: int) -> str:
    """Returns the hash of a chain's overrides, as `mitchellh/hashstructure` computed it in 2017.

    Proxies use it in the names of clusters. If it differed from the hash of Consul's servers, every proxy
    would rebuild its clusters when it connects to another server. Settings without an override are "" or 0.
    """
    overrides: dict[str, object] = {
        "OverrideMeshGateway": NamedStruct("MeshGatewayConfig", {"Mode": gateway_mode}),
        "OverrideProtocol": protocol,
        "OverrideConnectTimeout": connect_timeout_ns,
    }
    return f"{go_hash(NamedStruct('', overrides)):x}"[:8]
