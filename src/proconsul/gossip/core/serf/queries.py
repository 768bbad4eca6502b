"""Queries to the cluster and their responses (Serf 0.9.4 `query.go`, and parts of `serf.go`)."""

import math
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from msgspec import Struct, field

from proconsul.domain.golang.regexp import RegexpError, compile_regexp
from proconsul.gossip.core.serf.config import SerfError
from proconsul.gossip.core.serf.events import QueryDone, QueryEvent, QueryReply
from proconsul.gossip.core.serf.lamport import LamportClock, RecentRing
from proconsul.gossip.core.serf.member import MemberStatus
from proconsul.util.errors import WireError
from proconsul.wire import serf as wire
from proconsul.wire.serf_decode import decode_filter

if TYPE_CHECKING:
    from proconsul.gossip.core.serf.node import SerfNode

_NS: Final = 1_000_000_000
_TIMEOUT_S_MAX: Final = 3600.0
_RELAY_FACTOR_MAX: Final = 5
"""The highest value that Consul allows. Each relay costs this node a packet."""
_FILTERS_SIZE_MAX: Final = 512
_FILTERS_COST_MAX: Final = 100_000
"""The regular expressions of one query share these limits evenly: about a millisecond each."""


class QueryParams(Struct, frozen=True, kw_only=True):
    """The receivers of a query, and how they answer. `timeout_s` None depends on the cluster's size."""

    filter_nodes: tuple[str, ...] = ()
    filter_tags: Mapping[str, str] = field(default_factory=dict)
    """Tag -> regular expression that may match anywhere in the value."""
    request_ack: bool = False
    relay_factor: int = 0
    timeout_s: float | None = None
    is_local: bool = False
    """True if only this node gets the query. The broadcasts of a lone node would pile up."""

    def encoded_filters(self) -> tuple[bytes, ...]:
        """Returns the filters as the query carries them."""
        filters: list[bytes] = []
        if self.filter_nodes:
            filters.append(wire.encode_filter(wire.NodeFilter(tuple(self.filter_nodes))))
        filters += [
            wire.encode_filter(wire.TagFilter(tag, expression))
            for tag, expression in self.filter_tags.items()
        ]
        return tuple(filters)


class _Running(Struct):
    """One of this node's queries that still accepts responses."""

    id: int
    ltime: int
    deadline: float
    replies_max: int
    acks: set[str] = field(default_factory=set)
    replies: set[str] = field(default_factory=set)


class Queries:
    """Sends, receives, filters, answers and relays queries."""

    def __init__(self, node: SerfNode) -> None:
        self._node = node
        self._config = node.config
        self.clock = LamportClock()
        self.recent: RecentRing[int] = RecentRing(node.config.query_buffer)
        self._running: dict[int, _Running] = {}

    # --- sending --------------------------------------------------------------------------------

    def default_timeout_s(self) -> float:
        """Returns GossipInterval * QueryTimeoutMult * log10(N + 1), with the logarithm rounded up."""
        interval_s = self._config.memberlist.gossip_interval_s
        nodes = self._node.alive_count()
        return (
            interval_s * self._config.query_timeout_mult * max(1, math.ceil(math.log10(nodes + 1)))
        )

    def start(self, name: str, payload: bytes, params: QueryParams) -> wire.Query:
        """Starts a query, whose responses are emitted until it times out. Raises `SerfError`."""
        node = self._node
        config = self._config
        if config.protocol_version < 4:
            raise SerfError("queries need serf protocol version 4")
        timeout_s = params.timeout_s if params.timeout_s else self.default_timeout_s()
        query = wire.Query(
            ltime=self.clock.time,
            id=node.rng.getrandbits(31),
            address=node.local_address(),
            source=config.node_name,
            filters=params.encoded_filters(),
            flags=wire.FLAG_ACK if params.request_ack else 0,
            relay_factor=params.relay_factor,
            timeout_ns=int(timeout_s * _NS),
            name=name,
            payload=payload,
        )
        raw = wire.encode_query(query)
        if len(raw) > config.query_size_limit:
            raise SerfError(f"query exceeds limit of {config.query_size_limit} bytes")
        self._running[query.ltime] = _Running(
            query.id,
            query.ltime,
            node.now + timeout_s,
            replies_max=2 * len(node.roster) + 16,
        )
        self.handle_query(query)
        if not params.is_local:
            node.query_broadcasts.queue(raw)
        return query

    def next_deadline(self) -> float | None:
        """Returns when `handle_timer` must be called; None without a running query."""
        if not self._running:
            return None
        return min(running.deadline for running in self._running.values())

    def handle_timer(self) -> None:
        """Closes the queries that have timed out."""
        expired = [r for r in self._running.values() if r.deadline <= self._node.now]
        for running in expired:
            del self._running[running.ltime]
            self._node.emit(QueryDone(running.id))

    def handle_response(self, response: wire.QueryResponse) -> None:
        """Handles a response, from another node or from this one."""
        running = self._running.get(response.ltime)
        if running is None or running.id != response.id:
            self._node.log.debug("reply from %s to no running query", response.sender)
            return
        seen = running.acks if response.ack else running.replies
        if response.sender in seen or len(seen) >= running.replies_max:
            return
        seen.add(response.sender)
        reply = QueryReply(running.id, response.sender, response.payload, response.ack)
        self._node.emit(reply)

    # --- responding -----------------------------------------------------------------------------

    def handle_query(self, query: wire.Query) -> bool:
        """Handles a query. Returns True if it must be passed on."""
        self.clock.witness(query.ltime)
        if not self.recent.add(query.ltime, query.id, self.clock.time):
            return False
        if self._matches_filters(query.filters):
            timeout_s = min(query.timeout_ns / _NS, _TIMEOUT_S_MAX)
            event = QueryEvent(
                ltime=query.ltime,
                id=query.id,
                name=query.name,
                payload=query.payload,
                source=query.source,
                address=query.address,
                relay_factor=query.relay_factor,
                deadline=self._node.now + timeout_s,
            )
            if query.ack:
                self._reply(event, wire.FLAG_ACK, b"")
            self._node.deliver_query(event)
        return not query.no_broadcast

    def respond(self, event: QueryEvent, payload: bytes) -> None:
        """Answers a query. Raises `SerfError` if it is too late or the response is too large."""
        if self._node.now > event.deadline:
            raise SerfError("response is past the deadline")
        self._reply(event, 0, payload)

    def response_fits(self, event: QueryEvent, payload: bytes) -> bool:
        """Returns True if the response is small enough for `respond`."""
        size = len(wire.encode_query_response(self._response(event, 0, payload)))
        return size <= self._config.query_response_size_limit

    def _response(self, event: QueryEvent, flags: int, payload: bytes) -> wire.QueryResponse:
        own = self._config.node_name
        return wire.QueryResponse(event.ltime, event.id, own, flags, payload)

    def _reply(self, event: QueryEvent, flags: int, payload: bytes) -> None:
        response = self._response(event, flags, payload)
        raw = wire.encode_query_response(response)
        limit = self._config.query_response_size_limit
        if len(raw) > limit:
            raise SerfError(f"response exceeds limit of {limit} bytes")
        if event.source == self._config.node_name:
            self.handle_response(response)
            return
        self._node.send(event.source, event.address, raw)
        self._relay(event, raw)

    def _relay(self, event: QueryEvent, raw: bytes) -> None:
        """Sends copies through `relay_factor` other members, if there are enough."""
        node = self._node
        factor = min(event.relay_factor, _RELAY_FACTOR_MAX)
        if factor == 0 or len(node.roster) < factor + 1:
            return
        message = wire.encode_relay(wire.Relay(event.address, event.source, raw))
        if len(message) > self._config.query_response_size_limit:
            node.log.warning("relayed response exceeds the limit, not relayed")
            return
        candidates = [
            member
            for member in node.roster.members()
            if member.status is MemberStatus.ALIVE
            and member.name != self._config.node_name
            and member.delegate_max >= 5
        ]
        for member in node.rng.sample(candidates, min(factor, len(candidates))):
            node.send(member.name, member.address, message)

    def _matches_filters(self, filters: tuple[bytes, ...]) -> bool:
        for raw in filters:
            try:
                condition = decode_filter(raw)
            except WireError as error:
                self._node.log.warning("%s", error)
                return False
            match condition:
                case wire.NodeFilter(names):
                    if self._config.node_name not in names:
                        return False
                case wire.TagFilter(tag, expression):
                    if not self._tag_matches(tag, expression, len(filters)):
                        return False
        return True

    def _tag_matches(self, tag: str, expression: str, shares: int) -> bool:
        try:
            regexp = compile_regexp(expression, max(_FILTERS_SIZE_MAX // shares, 1))
            return bool(regexp.select([self._node.tags.get(tag, "")], _FILTERS_COST_MAX // shares))
        except RegexpError as error:
            self._node.log.warning("failed to compile filter regex: %s", error)
            return False
