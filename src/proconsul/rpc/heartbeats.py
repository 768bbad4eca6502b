"""Keeps the callers of a server waiting while it forwards their calls over a slow link.

A server passes a response on only when it is complete, so a client agent or a follower sees no bytes while
the far hop is busy. The server therefore sends heartbeats on the caller's stream, and each server in between
passes them on. The far hop alone decides when the call has stalled. A server that hangs sends no heartbeats.

A heartbeat is a yamux window update of 0 bytes. Those from other datacenters do not count. Waiting for as
long as the server answers pings would be simpler, but a client cannot know which calls cross a WAN.
"""

import math
from contextvars import ContextVar

from msgspec import Struct

from proconsul.rpc.yamux.stream import YamuxStream

HEARTBEAT_S = 1.0
"""A call gets heartbeats once it has taken this long, and then at least this often while bytes move."""

caller_stream: ContextVar[YamuxStream | None] = ContextVar("caller_stream", default=None)
"""The stream on which the call that is being served has arrived."""


class ForwardedCall(Struct, eq=False):
    """A call that this server makes on behalf of a caller."""

    caller: YamuxStream
    due_at: float
    """From this time on, the response may be on its way. A blocking query needs no heartbeats earlier."""
    stream: YamuxStream | None = None
    """The stream of the call itself, unless it is batched."""

    def is_delayed(self, now: float) -> bool:
        """Returns True if the caller needs heartbeats: its response is overdue, or is being transferred."""
        if now >= self.due_at + HEARTBEAT_S:
            return True
        stream = self.stream
        if stream is None:
            return False
        moved_at = -math.inf if stream.progress is None else stream.progress.moved_at
        return max(moved_at, stream.heartbeat_at) > now - HEARTBEAT_S


class Heartbeats:
    """The forwarded calls of one connection."""

    def __init__(self) -> None:
        self.calls: set[ForwardedCall] = set()
        self._sent_at = -math.inf

    def send(self, now: float) -> None:
        """Sends a heartbeat to the callers of delayed calls, unless that has just been done."""
        if now >= self._sent_at + HEARTBEAT_S / 2:
            self._sent_at = now
            for caller in {call.caller for call in self.calls if call.is_delayed(now)}:
                caller.send_heartbeat()
