"""Adds the filter of one extension to the filter chains of a listener."""

from collections.abc import Iterator
from functools import cache

from envoy.config.accesslog.v3.accesslog_pb2 import AccessLog
from envoy.config.listener.v3.listener_components_pb2 import FilterChain
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.http.header_to_metadata.v3 import header_to_metadata_pb2
from envoy.extensions.filters.network.direct_response.v3 import config_pb2 as direct_response_pb2
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpConnectionManager,
    HttpFilter,
)
from envoy.extensions.filters.network.tcp_proxy.v3.tcp_proxy_pb2 import TcpProxy
from google.protobuf.message import Message

from proconsul.domain.mesh.config_entries.extensions.scope import EXT_AUTHZ, HTTP, TCP
from proconsul.domain.mesh.spellings import UNNORMALIZED_PATH
from proconsul.mesh.envoy import forwarding
from proconsul.mesh.envoy.conditions import path_may_fit, refusing_filter
from proconsul.mesh.envoy.edge.authorizers import AUTHORIZER_FILTER, PLACEHOLDER_FILTER
from proconsul.mesh.envoy.edge.challenges import CHALLENGE_FILTER
from proconsul.mesh.envoy.extensions.filters import CALLER_METADATA, ChainAddition, addition_of
from proconsul.mesh.envoy.extensions.plan import PlannedExtension
from proconsul.mesh.envoy.leases import (
    Leases,
    checked_by,
    has_leases,
    holding,
    pop_leases,
    set_leases,
)
from proconsul.mesh.envoy.listeners import connect_after_data, network_filter
from proconsul.mesh.envoy.resources import (
    RESOURCE_BYTES_MAX,
    ResourceTooLargeError,
    edit_configs,
    pack,
)
from proconsul.mesh.envoy.single_identity import IDENTITY_FILTER
from proconsul.mesh.envoy.udp import UDP_CLUSTER, is_udp


def extend_chains(
    listener: Listener, extension: PlannedExtension, protocols: frozenset[str]
) -> set[str]:
    """Changes the listener, and returns the reasons why chains lack the extension.

    Such chains refuse all connections if the extension is mandatory. `protocols` has `HTTP` or `TCP` as
    entries and registration declare them for a sidecar's service, and is empty for other listeners.
    """
    scope = extension.scope
    if is_udp(listener) and (scope.protocol == TCP or not scope.skips_other_protocol):
        if scope.is_mandatory:
            close_listener(listener)
        return {"it cannot see datagrams"}
    needs_protocol = scope.is_guard and scope.protocol in protocols
    chains = [
        chain
        for chain in _passing_chains(listener)
        if needs_protocol or not scope.skips_other_protocol or _protocol(chain) == scope.protocol
    ]
    problems = set()
    for chain in chains:
        try:
            if needs_protocol and _protocol(chain) != scope.protocol:
                raise ValueError(
                    f"it checks {scope.protocol} calls, so remove permissive mode, or the "
                    "different protocol in the proxy's registration"
                )
            _extend(chain, extension, RESOURCE_BYTES_MAX // len(chains))
        except ValueError as error:
            problems.add(str(error))
            if scope.is_mandatory:
                _refuse(chain)
    if chains and (scope.is_guard or (problems and scope.is_mandatory)):
        leases = checked_by(extension.digest, *sorted(protocols))
        default = listener.default_filter_chain
        for chain in (*listener.filter_chains, *([default] if has_leases(default) else ())):
            _add_leases(chain, leases)
    return problems


def close_listener(listener: Listener) -> None:
    """Makes a listener refuse all connections. It renews no lease, so the open ones end, too."""
    for name in ("filter_chains", "default_filter_chain", "filter_chain_matcher"):
        listener.ClearField(name)
    if is_udp(listener):
        listener.ClearField("listener_filters")
        return
    closed = listener.filter_chains.add(name="closed")
    _refuse(closed)
    set_leases(closed, checked_by(closed.name))


def _passing_chains(listener: Listener) -> Iterator[FilterChain]:
    for chain in (*listener.filter_chains, listener.default_filter_chain):
        if chain.filters and not _has_filter(chain, direct_response_pb2.Config):
            yield chain


def _has_filter(chain: FilterChain, type_: type[Message]) -> bool:
    return any(row.typed_config.TypeName() == type_.DESCRIPTOR.full_name for row in chain.filters)


def _protocol(chain: FilterChain) -> str:
    """The streams of a UDP port are no requests, so only extensions for connections apply there."""
    is_http = _has_filter(chain, HttpConnectionManager) and not chain.name.startswith(UDP_CLUSTER)
    return HTTP if is_http else TCP


def _refuse(chain: FilterChain) -> None:
    del chain.filters[:]
    chain.filters.append(network_filter("direct_response", direct_response_pb2.Config()))


def _add_leases(chain: FilterChain, leases: Leases) -> None:
    set_leases(chain, pop_leases(chain) | leases)


def _extend(chain: FilterChain, extension: PlannedExtension, bytes_max: int) -> None:
    """Raises ValueError before it changes anything."""
    if extension.arguments is None:
        raise ValueError(extension.problem)
    added = addition_of(
        extension.arguments, extension.cluster, is_mandatory=extension.scope.is_mandatory
    )
    settings = added.log or (added.http if _protocol(chain) == HTTP else added.tcp)
    if settings is None:
        raise ValueError("an HttpService cannot check TCP: use a GrpcService, or the protocol http")
    if sum(part.ByteSize() for part in (settings, *added.before_http)) > bytes_max:
        raise ResourceTooLargeError
    if added.log:
        _add_log(
            chain, AccessLog(name=f"envoy.access_loggers.{added.name}", typed_config=pack(settings))
        )
    elif _protocol(chain) == HTTP:
        _add_http_filter(chain, added, settings)
        if extension.name == EXT_AUTHZ:
            # A retired chain would lose the cluster, and deny for ever.
            _add_leases(chain, holding(extension.cluster))
    else:
        names = [row.name for row in chain.filters]
        earliest = names.index(IDENTITY_FILTER) + 1 if IDENTITY_FILTER in names else 0
        index = max(added.place.index_in(names), earliest)
        chain.filters.insert(index, network_filter(added.name, settings))
        if extension.name == EXT_AUTHZ:
            # Envoy asks at the first byte, and a service may speak first.
            connect_after_data(chain.filters)


def _add_log(chain: FilterChain, log: AccessLog) -> None:
    for manager in edit_configs(chain.filters, HttpConnectionManager):
        manager.access_log.append(log)
    for proxy in edit_configs(chain.filters, TcpProxy):
        proxy.access_log.append(log)


def _add_http_filter(chain: FilterChain, added: ChainAddition, settings: Message) -> None:
    for manager in edit_configs(chain.filters, HttpConnectionManager):
        caller = _caller_metadata(_caller_header(chain, manager))
        filters = manager.http_filters
        names_caller = manager.forward_client_cert_details == manager.SANITIZE_SET
        if names_caller and caller not in filters[:1]:
            filters.insert(0, caller)
        names = [row.name for row in filters]
        name = f"envoy.filters.http.{added.name}"
        if name == AUTHORIZER_FILTER and PLACEHOLDER_FILTER in names:
            del filters[names.index(PLACEHOLDER_FILTER)]
            names.remove(PLACEHOLDER_FILTER)
        keeps_first = names_caller or CHALLENGE_FILTER in names
        index = max(added.place.index_in(names), int(keeps_first))
        filters.insert(index, HttpFilter(name=name, typed_config=pack(settings)))
        for earlier in reversed(added.before_http):
            filters.insert(index, earlier)
        if added.decides_by_path and not _has_chosen_normalization(manager):
            # We cannot see the filter's rules, so any of them may depend on a spelling
            # (docs/design/calls.md).
            check = refusing_filter("proconsul.plain_paths", [path_may_fit(UNNORMALIZED_PATH)])
            filters.insert(index, check)
        # The filter may wait for the body, which the client would send only when the application asks.
        manager.proxy_100_continue = False


def _has_chosen_normalization(manager: HttpConnectionManager) -> bool:
    """The profile sets neither field, so a value comes from the operator."""
    return manager.HasField("normalize_path") or bool(manager.path_with_escaped_slashes_action)


def _caller_header(chain: FilterChain, manager: HttpConnectionManager) -> str:
    """Returns the header that describes the caller. Only our gateways can use a peer's chain."""
    hints = chain.filter_chain_match.application_protocols
    is_for_peer = any(hint.startswith(forwarding.gateway_hint("")) for hint in hints)
    has_copy = bool(manager.early_header_mutation_extensions)
    return forwarding.RECEIVED_CERT if is_for_peer and has_copy else forwarding.CLIENT_CERT


@cache
def _caller_metadata(header_name: str) -> HttpFilter:
    """Returns the filter that splits the caller's SPIFFE ID. Without one, it sets no metadata."""
    part = f"({forwarding.SEGMENT})"
    header = forwarding.header_pattern(f"spiffe://{part}/ns/{part}/dc/{part}/svc/{part}")
    config = header_to_metadata_pb2.Config()
    for group, key in enumerate(("trust-domain", "namespace", "datacenter", "service"), 1):
        pair = config.request_rules.add(header=header_name).on_header_present
        pair.metadata_namespace = CALLER_METADATA
        pair.key = key
        pair.regex_value_rewrite.pattern.regex = f"^(?:{header}|.*)$"
        pair.regex_value_rewrite.substitution = f"\\{group}"
    return HttpFilter(name="envoy.filters.http.header_to_metadata", typed_config=pack(config))
