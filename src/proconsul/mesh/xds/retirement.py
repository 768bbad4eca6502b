"""Updates a listener so that Envoy closes only the connections that the update forbids.

Envoy closes the connections of a filter chain that an update lacks, and all connections if anything else in
the listener changes. So a replaced chain is retired instead: it stays in the listener for as long as its
leases are renewed and no machine behind it is revoked, but gets no new connections. This module is pure.
`listener_history` keeps the state.

Only the removal of a chain makes Envoy close both a silent TCP connection and an HTTP stream. A failed health
check only drains HTTP pools. Filters as separate resources (ECDS) cover neither TLS settings nor a change of
the chains themselves, as when a wildcard replaces named intentions.

A running Envoy keeps its connection balancing, its socket options and its log of unmatched connections until
it restarts. Three changes cannot wait, and close all connections of a listener:

- A change of its name or address.
- Permissive mode, if the sidecar's `Mode`, `DialedDirectly` or application port has changed since Envoy's
  start.
- A change of the set of ports with host names among a transparent proxy's destinations.

See docs/design/envoy.md.
"""

import re
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from copy import replace
from typing import Annotated, NamedTuple

from envoy.config.listener.v3.listener_components_pb2 import FilterChain
from envoy.config.listener.v3.listener_pb2 import Listener
from google.protobuf.field_mask_pb2 import FieldMask
from google.protobuf.message import Message
from msgspec import Meta, Struct, json

from proconsul.mesh.envoy.admitted_callers import AdmittedCallers
from proconsul.mesh.envoy.callees import ALL_CHAINS, ListenerCallees, pop_callees
from proconsul.mesh.envoy.caller_leases import LostCallers
from proconsul.mesh.envoy.leases import (
    Leases,
    are_renewed,
    checks_in,
    has_leases,
    pop_allows_earlier_inspection,
    pop_leases,
)
from proconsul.mesh.envoy.resources import digest_of, encode
from proconsul.mesh.xds.chain_matcher import select_by_name

RETIRED_MAX = 512
RETIRED_BYTES_MAX = 1 << 20
"""A listener may have this many retired chains of this total size, plus as much as its current chains."""
DEFERRED_FIELDS = ("access_log", "connection_balance_config", "socket_options")
"""These neither route nor protect calls. A running Envoy keeps them, as a change closes all connections."""
INSPECTION_FIELDS = ("listener_filters", "continue_on_listener_filters_timeout")
"""A running Envoy keeps these if the builder allows it."""
_DIGEST_BYTES = 8
_NEVER_RENEWED = {"": -1}
_TIME = re.compile(r"@([0-9]{1,18})$")


class ChainRecord(Struct, frozen=True, array_like=True):
    """A filter chain that Envoy has. Times are Unix seconds."""

    name: str
    """It ends with a digest of the chain and its leases, and with a time if it replaces an equal chain."""
    body: bytes
    """An encoded listener with only this chain. Protobuf merges messages that are concatenated."""
    held: Annotated[bytes, Meta(max_length=1 << 17)]
    """Its leases as JSON, which is decoded for one chain at a time."""
    added_at: int
    retired_at: int | None = None


class ListenerRecord(Struct, frozen=True, array_like=True):
    """A listener that Envoy has. It may come from the peer, so its protobuf messages are never parsed."""

    digest: str
    """It covers all fields except for the chains and the next two groups."""
    deferred: bytes
    """An encoded listener with only `DEFERRED_FIELDS`."""
    inspection: bytes
    """An encoded listener with only `INSPECTION_FIELDS`."""
    chains: Annotated[list[ChainRecord], Meta(max_length=1 << 16)]
    admitted: dict[str, AdmittedCallers] = {}
    """The `Leases.admitted` of the current chains. It is empty unless the listener enforces intentions."""
    callees: Annotated[bytes, Meta(max_length=1 << 21)] = b"{}"
    """A `ListenerCallees` as JSON, with all services to which the chains may have connections."""


class ListenerUpdate(NamedTuple):
    """The encoded listener to send, the record of it, and warnings for the operator."""

    body: bytes
    record: ListenerRecord
    warnings: list[str]
    has_matcher: bool


def next_listener(wanted: bytes, previous: ListenerRecord | None, now: int) -> ListenerUpdate:
    """Returns a listener that treats new connections as the encoded `wanted` does.

    `now` is the Unix time in seconds. Raises ValueError for a hand-written listener whose chains cannot be
    selected by name.
    """
    listener = Listener.FromString(wanted)
    if listener.HasField("filter_chain_matcher"):
        raise ValueError("it has its own filter_chain_matcher")
    chains, default = _pop_chains(listener)
    leases = [pop_leases(chain) for chain in (*chains, *default)]
    renewed = {key: value for row in leases for key, value in (row.renewed | row.held).items()}
    admitted = {name: callers for row in leases for name, callers in row.admitted.items()}
    lost = LostCallers(previous.admitted if previous else {}, admitted)
    callees = pop_callees(listener)
    called = json.decode(previous.callees if previous else b"{}", type=ListenerCallees)
    cut = called.cut_chains(callees)
    earlier = _latest_names(previous.chains if previous else ())
    current = [
        _record_chain(
            chain, own, earlier, now, is_ended=_is_cut(chain.name, cut) or lost.may_hold(own.held)
        )
        for chain, own in zip((*chains, *default), leases, strict=True)
    ]
    deferred = _pop_fields(listener, DEFERRED_FIELDS)
    inspection = _pop_fields(listener, INSPECTION_FIELDS)
    allows_earlier = pop_allows_earlier_inspection(listener)
    record = ListenerRecord(_digest(listener), deferred, inspection, current, admitted)
    warnings: list[str] = []
    if previous is not None:
        if previous.digest == record.digest and (
            allows_earlier or previous.inspection == inspection
        ):
            record = _carry_over(
                previous=replace(previous, chains=_uncut(previous.chains, cut)),
                wanted=record,
                renewed=renewed,
                lost=lost,
                now=now,
                warnings=warnings,
            )
        else:
            warnings.append("its connections are closed, as Envoy cannot make this change in place")
    spared = {ALL_CHAINS, *(_given_name(chain) for chain in record.chains)} - cut
    record = replace(record, callees=callees.including(called, spared).encoded())
    if has_matcher := len(record.chains) > len(chains):
        select_by_name(listener, chains, default[0].name if default else "")
    parts = [encode(listener), record.deferred, record.inspection]
    parts += (chain.body for chain in record.chains)
    return ListenerUpdate(b"".join(parts), record, warnings, has_matcher)


def _pop_chains(listener: Listener) -> tuple[list[FilterChain], list[FilterChain]]:
    """Also removes the default chain if it has leases, because Envoy can keep only ordinary chains."""
    chains = list(listener.filter_chains)
    listener.ClearField("filter_chains")
    if not has_leases(default := listener.default_filter_chain):
        return chains, []
    listener.ClearField("default_filter_chain")
    return chains, [default]


def _latest_names(chains: Iterable[ChainRecord]) -> dict[str, str]:
    """Returns the names of the chains, by their part up to the end of the digest."""
    return {_TIME.sub("", chain.name): chain.name for chain in chains}


def _given_name(chain: ChainRecord) -> str:
    """Returns the name that the builder has given to a chain."""
    return chain.name.rpartition("#")[0]


def _is_cut(name: str, cut: Container[str]) -> bool:
    return name in cut or ALL_CHAINS in cut


def _uncut(chains: Iterable[ChainRecord], cut: Container[str]) -> list[ChainRecord]:
    return [chain for chain in chains if not _is_cut(_given_name(chain), cut)]


def _record_chain(
    chain: FilterChain, leases: Leases, earlier: Mapping[str, str], now: int, *, is_ended: bool
) -> ChainRecord:
    """Gives a chain its unique name, and returns its record.

    Rules for HTTP are in the routes, so a denial does not change the chain that callers share. Nor does the
    revocation of a called machine change any chain. With `is_ended`, it gets another name, because Envoy
    would otherwise keep its connections.
    """
    # A chain that responds and closes has nothing to spare.
    is_brief = any(entry.name.endswith(".direct_response") for entry in chain.filters)
    held = json.encode(_NEVER_RENEWED if is_brief else leases.held)
    name = f"{chain.name}#{digest_of(encode(chain) + held, _DIGEST_BYTES)}"
    chain.name = earlier.get(name, name)
    if name in earlier and is_ended:
        last = _TIME.search(chain.name)
        chain.name = f"{name}@{max(now, int(last[1]) + 1 if last else 0)}"
    return ChainRecord(chain.name, encode(Listener(filter_chains=[chain])), held, now)


def _pop_fields(listener: Message, fields: Sequence[str]) -> bytes:
    popped = Listener()
    FieldMask(paths=fields).MergeMessage(listener, popped)
    for field in fields:
        listener.ClearField(field)
    return encode(popped)


def _digest(listener: Listener) -> str:
    settings = Listener()
    settings.CopyFrom(listener)
    settings.ClearField("default_filter_chain")
    return digest_of(encode(settings), _DIGEST_BYTES)


def _carry_over(
    previous: ListenerRecord,
    wanted: ListenerRecord,
    renewed: dict[str, int | None],
    lost: LostCallers,
    now: int,
    warnings: list[str],
) -> ListenerRecord:
    earlier = {chain.name: chain for chain in previous.chains}
    current = [
        replace(chain, added_at=earlier.pop(chain.name, chain).added_at) for chain in wanted.chains
    ]
    checks = checks_in(renewed)
    retired = [
        replace(chain, retired_at=chain.retired_at or now)
        for chain in earlier.values()
        if are_renewed(held := json.decode(chain.held, type=dict[str, int]), renewed)
        and checks <= held.keys()
        and not lost.may_hold(held)
    ]
    kept = list(_within_limits(retired, current, now))
    if len(kept) < len(retired):
        warnings.append("it has changed so often that some earlier connections are closed")
    if previous.deferred != wanted.deferred:
        warnings.append(
            "its connection balancing, listener log or socket options change when Envoy is restarted"
        )
    return replace(previous, chains=current + kept, admitted=wanted.admitted)


def _within_limits(
    retired: Sequence[ChainRecord], current: Sequence[ChainRecord], now: int
) -> Iterator[ChainRecord]:
    """Yields the retired chains that fit the limits, preferring those that probably have connections.

    Envoy does not report which do, so a chain ranks higher if it was current for long, or until recently.
    A rapid series of changes thus mostly displaces its own chains.
    """

    def likelihood(chain: ChainRecord) -> float:
        retired_at = chain.retired_at or now
        return max(retired_at - chain.added_at, 1) / max(now - retired_at, 1)

    free_bytes = RETIRED_BYTES_MAX + sum(len(chain.body) for chain in current)
    for chain in sorted(retired, key=likelihood, reverse=True)[: RETIRED_MAX + len(current)]:
        if len(chain.body) <= free_bytes:
            free_bytes -= len(chain.body)
            yield chain
