"""Encodes and decodes Serf's state in a push/pull (`messagePushPull` in Serf 0.9.4), in steps.

The state has a name for every member, and a peer may send megabytes of anything. It is therefore read one
number or text at a time. As in Go, unknown keys are ignored, and missing ones have zero values.
"""

from __future__ import annotations

from itertools import islice
from typing import Any, Literal

import msgpack

from proconsul.util.errors import WireError
from proconsul.util.steps import Effort, Steps, TooCostlyError
from proconsul.wire.msgpack import as_bytes, as_text, as_uint, pack
from proconsul.wire.serf import (
    MESSAGE_BYTES_MAX,
    STATE_BYTES_MAX,
    MessageType,
    PushPull,
    RecentEvents,
)

_NAMES_PER_STEP = 2000
"""How many members' status times are encoded in one step."""
_VALUE_UNITS, _BYTES_PER_UNIT = 4, 32
"""The `Effort` of reading a value, and of its bytes."""
_UNITS_MAX = 4_000_000
"""The limit for one state, which is enough for 200,000 members."""
_AHEAD_BYTES = MESSAGE_BYTES_MAX + 16
"""The unpacker is fed this far ahead, so that it always has the whole next text."""
_MALFORMED = (msgpack.UnpackException, ValueError, TypeError, OverflowError)


def encode_state(state: PushPull) -> Steps[bytes]:
    """Returns the type byte and the message."""
    packer, effort = msgpack.Packer(buf_size=16), Effort(_UNITS_MAX)
    parts = [bytes((MessageType.PUSH_PULL, 0x86)), pack("EventLTime"), pack(state.event_ltime)]
    parts += pack("Events"), packer.pack_array_header(len(state.events))
    for moment in state.events:
        events = [{"Name": name, "Payload": payload} for name, payload in moment.events]
        parts.append(pack({"Events": events, "LTime": moment.ltime}))
        if effort.spend(_VALUE_UNITS * (2 + len(events))):
            yield
    parts += pack("LTime"), pack(state.ltime), pack("LeftMembers"), pack(state.left_members)
    parts += pack("QueryLTime"), pack(state.query_ltime)
    parts += pack("StatusLTimes"), packer.pack_map_header(len(state.status_ltimes))
    times = iter(state.status_ltimes.items())
    while batch := dict(islice(times, _NAMES_PER_STEP)):
        parts.append(pack(batch)[len(packer.pack_map_header(len(batch))) :])
        if len(batch) == _NAMES_PER_STEP:
            yield
    return b"".join(parts)


def decode_state(data: bytes) -> Steps[PushPull]:
    """Decodes the state and checks its type byte. Raises `WireError`."""
    if not data or data[0] != MessageType.PUSH_PULL:
        raise WireError(f"remote serf state has the bad type prefix {data[:1].hex()}")
    if len(data) > STATE_BYTES_MAX:
        raise WireError(f"serf message of {len(data)} bytes exceeds {STATE_BYTES_MAX}")
    try:
        return (yield from _state(_Items(memoryview(data)[1:])))
    except TooCostlyError:
        raise WireError("remote serf state has too many items") from None
    except _MALFORMED as error:
        raise WireError(f"malformed serf state: {error or type(error).__name__}") from error


def _state(items: _Items) -> Steps[PushPull]:
    clocks = dict.fromkeys((b"LTime", b"EventLTime", b"QueryLTime"), 0)
    times, left, moments = dict[str, int](), list[str](), list[RecentEvents]()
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
                    if (moment := (yield from _moment(items))).events:
                        moments.append(moment)
            case bytes() as key if key in clocks:
                clocks[key] = as_uint((yield from items.next()))
            case _:
                yield from items.skip()
    return PushPull(
        clocks[b"LTime"], times, left, clocks[b"EventLTime"], moments, clocks[b"QueryLTime"]
    )


def _moment(items: _Items) -> Steps[RecentEvents]:
    """Reads the events of one Lamport time."""
    ltime, events = 0, list[tuple[str, bytes]]()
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
    name, payload = "", b""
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
        self._data, self._effort = data, Effort(_UNITS_MAX)
        self._fed = self._at = 0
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
        return self._effort.spend(_VALUE_UNITS + (self._at - last) // _BYTES_PER_UNIT)

    def _feed(self) -> None:
        self._unpacker.feed(self._data[self._fed : self._fed + _AHEAD_BYTES])
        self._fed += _AHEAD_BYTES
