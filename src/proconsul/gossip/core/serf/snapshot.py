"""The content of the rejoin snapshot (Serf 0.9.4 `snapshot.go`), a list of lines that only grows.

    alive: <name> <ip:port>    not-alive: <name>    clock: <n>    event-clock: <n>
    query-clock: <n>           leave                coordinate: ... (old, ignored)   # comment

This module converts lines to state and back. `gossip` reads and writes the file.
"""

import re
from collections.abc import Iterable
from typing import Final

from msgspec import Struct, field

from proconsul.util.address import host_port
from proconsul.util.errors import WireError

COMPACT_BYTES_MIN: Final = 128 * 1024
_BYTES_PER_NODE: Final = 128
_COMPACT_FACTOR: Final = 2
NODES_MAX: Final = 200_000
"""A file with more names is not a snapshot file."""

_NUMBER = re.compile(r"[0-9]{1,19}")


def parse_address(text: str) -> tuple[str, int]:
    """Parses the result of `host_port`. Raises `WireError`."""
    host, separator, port = text.rpartition(":")
    if not separator or not _NUMBER.fullmatch(port) or int(port) > 65535:
        raise WireError(f"{text!r} is not an address with a port")
    return host.removeprefix("[").removesuffix("]"), int(port)


class SerfSnapshot(Struct):
    """What a node needs to rejoin after a restart: the known members, and its clocks."""

    alive: dict[str, str] = field(default_factory=dict)
    """Name -> `ip:port`."""
    clock: int = 0
    event_clock: int = 0
    query_clock: int = 0
    left: bool = False
    """True if the node left on purpose before it ended. Nothing more is recorded then."""

    @property
    def compact_at_bytes(self) -> int:
        """The file size beyond which the file should be rewritten from `lines`."""
        return max(COMPACT_BYTES_MIN, len(self.alive) * _BYTES_PER_NODE * _COMPACT_FACTOR)

    def can_record(self, name: str) -> bool:
        """Returns False if recording this member would make the file unreadable or too long.

        A few members are enough to rejoin. A name with a line break would begin another line.
        """
        has_capacity = len(self.alive) < NODES_MAX or name in self.alive
        return has_capacity and name.isprintable() and len(name.encode()) <= _BYTES_PER_NODE

    def has_moved(self, name: str, address: tuple[str, int]) -> bool:
        """Returns True if the member is recorded with another address."""
        return self.alive.get(name) not in (None, host_port(address))

    def lines(self) -> list[str]:
        """Returns the lines of the shortest file with this state."""
        head = [f"alive: {name} {address}" for name, address in self.alive.items()]
        return [
            *head,
            f"clock: {self.clock}",
            f"event-clock: {self.event_clock}",
            f"query-clock: {self.query_clock}",
        ]

    # Each of the following methods records a change and returns the line to append to the file.

    def joined(self, name: str, address: tuple[str, int]) -> str:
        """Records that `name` is alive at `address`."""
        self.alive[name] = host_port(address)
        return f"alive: {name} {self.alive[name]}"

    def gone(self, name: str) -> str:
        """Records that `name` failed or left."""
        self.alive.pop(name, None)
        return f"not-alive: {name}"

    def clock_seen(self, time: int) -> str | None:
        """Records the last used time of the member clock. Returns None if it is not new."""
        if time <= self.clock:
            return None
        self.clock = time
        return f"clock: {time}"

    def event_seen(self, time: int) -> str | None:
        """Records the time of a user event. Returns None if it is not new."""
        if time <= self.event_clock:
            return None
        self.event_clock = time
        return f"event-clock: {time}"

    def query_seen(self, time: int) -> str | None:
        """Records the time of a query. Returns None if it is not new."""
        if time <= self.query_clock:
            return None
        self.query_clock = time
        return f"query-clock: {time}"

    def leave(self, *, rejoin_after_leave: bool) -> str:
        """Records that the node leaves on purpose. Forgets the members unless it should rejoin."""
        self.left = True
        if not rejoin_after_leave:
            self.alive.clear()
        return "leave"


def replay(lines: Iterable[str], *, rejoin_after_leave: bool = False) -> SerfSnapshot:
    """Returns the state after `lines`. Incomplete and unknown lines are skipped, as in Serf."""
    state = SerfSnapshot()
    for line in lines:
        if len(state.alive) > NODES_MAX:
            raise WireError(f"snapshot names more than {NODES_MAX} nodes")
        key, _, rest = line.partition(": ")
        match key:
            case "alive":
                name, _, address = rest.rpartition(" ")
                if name and address:
                    state.alive[name] = address
            case "not-alive":
                state.alive.pop(rest, None)
            case "clock" if _NUMBER.fullmatch(rest):
                state.clock = int(rest)
            case "event-clock" if _NUMBER.fullmatch(rest):
                state.event_clock = int(rest)
            case "query-clock" if _NUMBER.fullmatch(rest):
                state.query_clock = int(rest)
            case "leave" if not rejoin_after_leave:
                state = SerfSnapshot()
    return state
