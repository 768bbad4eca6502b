"""Encodes and decodes Serf's state in a push/pull (`messagePushPull` in Serf 0.9.4).

The state has a name for every member, and a peer may send megabytes of anything. It is therefore read in
batches of values. As in Go, unknown keys are ignored, and missing ones have zero values.
"""

from typing import Any, Literal

import msgpack

from proconsul.util.errors import WireError
from proconsul.util.steps import Steps
from proconsul.wire.msgpack import as_bytes, as_text, as_uint, pack
from proconsul.wire.serf import (
    MESSAGE_BYTES_MAX,
    STATE_BYTES_MAX,
    RecentEvents,
    SerfMessageType,
    SerfPushPull,
)

_VALUE_BYTES = 128
"""Reading a value costs about as much as reading this many of its bytes."""

# The cost of one batch, and the limit for one state, which is enough for 200,000 members.
_BATCH_BYTES = 128_000
_COST_BYTES_MAX = 128_000_000

_AHEAD_BYTES = MESSAGE_BYTES_MAX + 16
"""The unpacker is fed this far ahead, so that it always has the whole next string."""
_MALFORMED = (msgpack.UnpackException, ValueError, TypeError, OverflowError)


def encode_state(state: SerfPushPull) -> bytes:
    """Returns the type byte and the message."""
    events = [
        {
            "Events": [{"Name": name, "Payload": payload} for name, payload in recent.events],
            "LTime": recent.ltime,
        }
        for recent in state.events
    ]
    message = {
        "EventLTime": state.event_ltime,
        "Events": events,
        "LTime": state.ltime,
        "LeftMembers": state.left_members,
        "QueryLTime": state.query_ltime,
        "StatusLTimes": state.status_ltimes,
    }
    return bytes((SerfMessageType.PUSH_PULL,)) + pack(message)


def decode_state(data: bytes) -> Steps[SerfPushPull]:
    """Decodes the state and checks its type byte. Raises `WireError`."""
    if not data or data[0] != SerfMessageType.PUSH_PULL:
        raise WireError(f"remote serf state has the bad type prefix {data[:1].hex()}")
    if len(data) > STATE_BYTES_MAX:
        raise WireError(f"serf message of {len(data)} bytes exceeds {STATE_BYTES_MAX}")
    try:
        return (yield from _state(_Items(memoryview(data)[1:])))
    except _MALFORMED as error:
        raise WireError(f"malformed serf state: {error or type(error).__name__}") from error


def _state(items: _Items) -> Steps[SerfPushPull]:
    clocks = dict.fromkeys((b"LTime", b"EventLTime", b"QueryLTime"), 0)
    times: dict[str, int] = {}
    left: list[str] = []
    history: list[RecentEvents] = []
    for _ in range((yield from items.count("map"))):
        match (yield from items.next()):
            case b"StatusLTimes":
                for _ in range((yield from items.count("map"))):
                    name = as_text((yield from items.next()))
                    times[name] = as_uint((yield from items.next()))
            case b"LeftMembers":
                for _ in range((yield from items.count("array"))):
                    left.append(as_text((yield from items.next())))
            case b"Events":
                for _ in range((yield from items.count("array"))):
                    if (recent := (yield from _recent_events(items))).events:
                        history.append(recent)
            case bytes() as key if key in clocks:
                clocks[key] = as_uint((yield from items.next()))
            case _:
                yield from items.skip()
    return SerfPushPull(
        clocks[b"LTime"], times, left, clocks[b"EventLTime"], history, clocks[b"QueryLTime"]
    )


def _recent_events(items: _Items) -> Steps[RecentEvents]:
    """Reads the events of one Lamport time."""
    ltime = 0
    events: list[tuple[str, bytes]] = []
    for _ in range((yield from items.count("map"))):
        match (yield from items.next()):
            case b"LTime":
                ltime = as_uint((yield from items.next()))
            case b"Events":
                for _ in range((yield from items.count("array"))):
                    events.append((yield from _event(items)))
            case _:
                yield from items.skip()
    return RecentEvents(ltime, tuple(events))


def _event(items: _Items) -> Steps[tuple[str, bytes]]:
    name = ""
    payload = b""
    for _ in range((yield from items.count("map"))):
        match (yield from items.next()):
            case b"Name":
                name = as_text((yield from items.next()))
            case b"Payload":
                payload = as_bytes((yield from items.next()))
            case _:
                yield from items.skip()
    return name, payload


class _Items:
    """Reads the values of a message one after the other. Raises the errors of the unpacker."""

    def __init__(self, data: memoryview) -> None:
        self._data = data
        self._fed = self._at = self._cost = 0
        self._unpacker = msgpack.Unpacker(
            raw=True,
            read_size=min(len(data) + 1, _AHEAD_BYTES),
            max_buffer_size=4 * _AHEAD_BYTES,
            max_array_len=0,
            max_map_len=0,
            max_str_len=MESSAGE_BYTES_MAX,
        )

    def count(self, kind: Literal["map", "array"]) -> Steps[int]:
        """Returns the number of items in the map or list that begins here; 0 for Go's nil."""
        if self._prepare():
            yield
        if bytes(self._data[self._at : self._at + 1]) == b"\xc0":
            self._unpacker.skip()
            return 0
        return int(getattr(self._unpacker, f"read_{kind}_header")())

    def next(self) -> Steps[Any]:
        """Decodes the next value, which must not have items."""
        if self._prepare():
            yield
        return self._unpacker.unpack()

    def skip(self) -> Steps[None]:
        """Skips a value that a newer peer may have added."""
        if self._prepare():
            yield
        while True:
            try:
                self._unpacker.skip()
            except msgpack.OutOfData:
                if self._fed >= len(self._data):
                    raise
                self._feed()
                yield
            else:
                return

    def _prepare(self) -> bool:
        """Feeds the bytes of the next value, and counts those of the last. Returns True if a step ends."""
        last, self._at = self._at, self._unpacker.tell()
        if self._fed - self._at < _AHEAD_BYTES and self._fed < len(self._data):
            self._feed()
        before, self._cost = self._cost, self._cost + _VALUE_BYTES + self._at - last
        if self._cost > _COST_BYTES_MAX:
            raise WireError("remote serf state has too many items")
        return self._cost // _BATCH_BYTES > before // _BATCH_BYTES

    def _feed(self) -> None:
        self._unpacker.feed(self._data[self._fed : self._fed + _AHEAD_BYTES])
        self._fed += _AHEAD_BYTES
