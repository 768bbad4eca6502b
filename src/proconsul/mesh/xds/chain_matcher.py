"""Translates the `filter_chain_match` of filter chains into a listener's `filter_chain_matcher`.

Only with a matcher can a listener have chains that no new connection reaches. The result follows Envoy's
documentation of `FilterChainMatch`: each property in turn selects the most specific chains, without
backtracking. If a client offers the protocols of several chains, `hint_precedence` decides, and then the
first chain wins. Without a matcher the client's order decides, so our proxies offer hints in that order.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from envoy.config.core.v3.address_pb2 import CidrRange
from envoy.config.listener.v3.listener_components_pb2 import FilterChain, FilterChainMatch
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.matching.common_inputs.network.v3 import network_inputs_pb2 as inputs
from google.protobuf.message import Message
from google.protobuf.wrappers_pb2 import StringValue
from xds.core.v3.extension_pb2 import TypedExtensionConfig
from xds.type.matcher.v3.ip_pb2 import IPMatcher
from xds.type.matcher.v3.matcher_pb2 import Matcher

from proconsul.mesh.envoy.names import hint_precedence
from proconsul.mesh.envoy.resources import pack

_DEFAULT = "default"
type _Branches = dict[str, Matcher.OnMatch]


class _Property(NamedTuple):
    """One step of the selection."""

    field: str
    values: Callable[[FilterChainMatch], Iterable[str]]
    source: type[Message]
    branch: Callable[[TypedExtensionConfig, _Branches, Matcher.OnMatch], Matcher]


def select_by_name(listener: Listener, chains: Sequence[FilterChain], default: str = "") -> None:
    """Gives the listener a matcher that selects only these chains, and otherwise the one named `default`.

    Without that name, other connections reach a copy of the listener's default chain, or are closed.
    Raises ValueError if a chain matches a property that only hand-written listeners use.
    """
    known = {step.field for step in _PROPERTIES}
    for chain in chains:
        if unknown := {field.name for field, _ in chain.filter_chain_match.ListFields()} - known:
            raise ValueError(f"a filter chain matches by {min(unknown)}")
    if listener.HasField("default_filter_chain"):
        listener.filter_chains.append(listener.default_filter_chain)
        listener.filter_chains[-1].name = _DEFAULT
    selection = _select(chains, _PROPERTIES, _action(default or _DEFAULT))
    listener.filter_chain_matcher.on_no_match.CopyFrom(selection)


def _select(
    chains: Sequence[FilterChain], steps: Sequence[_Property], default: Matcher.OnMatch
) -> Matcher.OnMatch:
    if not chains:
        return default
    if not steps:
        return _action(chains[0].name)
    step = steps[0]
    by_value: dict[str, list[FilterChain]] = {}
    for chain in chains:
        for value in step.values(chain.filter_chain_match) or [""]:
            by_value.setdefault(value, []).append(chain)
    others = _select(by_value.pop("", ()), steps[1:], default)
    if not by_value:
        return others
    branches = {value: _select(own, steps[1:], default) for value, own in by_value.items()}
    return Matcher.OnMatch(matcher=step.branch(_input(step.source), branches, others))


def _by_value(
    source: TypedExtensionConfig, branches: _Branches, others: Matcher.OnMatch
) -> Matcher:
    tree = Matcher.MatcherTree(input=source, exact_match_map={"map": branches})
    return Matcher(matcher_tree=tree if branches else None, on_no_match=others)


def _by_network(
    source: TypedExtensionConfig, branches: _Branches, others: Matcher.OnMatch
) -> Matcher:
    networks = IPMatcher()
    for network, branch in branches.items():
        address, _, length = network.partition("/")
        ranges = networks.range_matchers.add(on_match=branch).ranges
        ranges.add(address_prefix=address, prefix_len={"value": int(length)})
    extension = TypedExtensionConfig(name="networks", typed_config=pack(networks))
    tree = Matcher.MatcherTree(input=source, custom_match=extension)
    return Matcher(matcher_tree=tree, on_no_match=others)


def _by_server_name(
    source: TypedExtensionConfig, branches: _Branches, others: Matcher.OnMatch
) -> Matcher:
    wildcards = sorted((name for name in branches if name.startswith("*.")), key=len, reverse=True)
    suffixes = {name.removeprefix("*"): branches.pop(name) for name in wildcards}
    by_suffix = _in_order(source, "suffix", suffixes, others)
    return _by_value(source, branches, Matcher.OnMatch(matcher=by_suffix))


def _by_protocol(
    source: TypedExtensionConfig, branches: _Branches, others: Matcher.OnMatch
) -> Matcher:
    """Envoy presents the offered protocols as one string, such as `'h2','http/1.1'`."""
    ordered = sorted(branches, key=hint_precedence, reverse=True)
    quoted = {f"'{name}'": branches[name] for name in ordered}
    return _in_order(source, "contains", quoted, others)


def _in_order(
    source: TypedExtensionConfig, comparison: str, branches: _Branches, others: Matcher.OnMatch
) -> Matcher:
    matcher = Matcher(on_no_match=others)
    for value, branch in branches.items():
        predicate = matcher.matcher_list.matchers.add(on_match=branch).predicate.single_predicate
        predicate.input.CopyFrom(source)
        setattr(predicate.value_match, comparison, value)
    return matcher


def _action(chain: str) -> Matcher.OnMatch:
    return Matcher.OnMatch(action={"name": "chain", "typed_config": pack(StringValue(value=chain))})


def _input(source: type[Message]) -> TypedExtensionConfig:
    return TypedExtensionConfig(name="input", typed_config=pack(source()))


def _networks(blocks: Iterable[CidrRange]) -> list[str]:
    return [f"{block.address_prefix}/{block.prefix_len.value}" for block in blocks]


_PROPERTIES = (
    _Property(
        "destination_port",
        lambda match: [str(match.destination_port.value or "")],
        inputs.DestinationPortInput,
        _by_value,
    ),
    _Property(
        "prefix_ranges",
        lambda match: _networks(match.prefix_ranges),
        inputs.DestinationIPInput,
        _by_network,
    ),
    _Property(
        "server_names",
        lambda match: [name.lower() for name in match.server_names],
        inputs.ServerNameInput,
        _by_server_name,
    ),
    _Property(
        "transport_protocol",
        lambda match: [match.transport_protocol],
        inputs.TransportProtocolInput,
        _by_value,
    ),
    _Property(
        "application_protocols",
        lambda match: match.application_protocols,
        inputs.ApplicationProtocolInput,
        _by_protocol,
    ),
    _Property(
        "source_prefix_ranges",
        lambda match: _networks(match.source_prefix_ranges),
        inputs.SourceIPInput,
        _by_network,
    ),
)
