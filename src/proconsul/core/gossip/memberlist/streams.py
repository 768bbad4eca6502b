"""All exchanges of memberlist over streams. Each stream carries one message in each direction."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence

from proconsul.core.gossip.memberlist.config import MemberlistConfig
from proconsul.core.gossip.memberlist.membership import Membership
from proconsul.core.gossip.memberlist.packets import Sealer
from proconsul.core.gossip.memberlist.timers import Timer, TimerHeap
from proconsul.core.gossip.memberlist.types import (
    CloseStream,
    Delegate,
    Node,
    OpenStream,
    Output,
    WriteStream,
)
from proconsul.util.address import Address, host_port
from proconsul.util.errors import WireError
from proconsul.util.steps import Steps
from proconsul.wire.memberlist import Ack, NodeRow, Ping, encode_ack, encode_ping
from proconsul.wire.memberlist_stream import (
    ErrorReply,
    PushPull,
    StreamMessage,
    StreamReader,
    UserMessage,
    encode_error,
    encode_push_pull,
    encode_user_stream,
    wrap_stream,
)

ACCEPTED_MAX = 128
"""How many streams peers may have open at a time, as in memberlist's `maxPushPullRequests`."""
_BUFFERED_BYTES_MAX = 64 << 20
"""The limit for all accepted streams together."""
_PAUSE_S = 0.008
"""The pause between two portions of reading, which take about 4 ms each."""
_ROWS_AT_ONCE, _JUDGED_AT_ONCE = 100, 2000
"""Rows of a peer's table per step. New nodes cost 0.1 ms each. The owner checks larger portions, since it
may compare nodes with each other."""
_NAMES_REQUIRED = "memberlist: node names are required by configuration but one was not provided"

Done = Callable[[str | None], None]
OnMessage = Callable[[StreamMessage], str | None]


class _Session:
    """One open stream."""

    __slots__ = (
        "done", "ended", "held", "join", "merging", "on_message", "peer", "reader", "request", "timer",
    )  # fmt: skip

    def __init__(
        self,
        peer: str,
        reader: StreamReader,
        timer: Timer,
        request: Callable[[], bytes] | None = None,
        on_message: OnMessage | None = None,
        done: Done | None = None,
        join: bool | None = None,
    ) -> None:
        self.peer = peer
        self.reader = reader
        self.timer = timer
        self.request = request
        """Returns the bytes to write once connected; None for an accepted stream."""
        self.on_message = on_message
        """Checks the answer and returns an error text or None. None if no answer is expected."""
        self.done = done
        self.ended = False
        """True if the peer has closed its side."""
        self.join = join
        """For an outgoing push/pull: True if it is for a join. None for all other streams."""
        self.merging: Steps[str | None] | None = None
        """The merging of a peer's table, while it lasts."""
        self.held = 0
        """This stream's part of `Streams._buffered`."""


class Streams:
    """Opens, answers and ends streams. Every stream has a deadline."""

    def __init__(
        self,
        config: MemberlistConfig,
        delegate: Delegate,
        membership: Membership,
        timers: TimerHeap,
        sealer: Sealer,
        emit: Callable[[Output], None],
        log: logging.Logger,
    ) -> None:
        self._config = config
        self._delegate = delegate
        self._membership = membership
        self._timers = timers
        self._sealer = sealer
        self._emit = emit
        self._log = log
        self._sessions: dict[int, _Session] = {}
        self._last_sid = 0
        self._now = 0.0
        """The time of the present step of merging."""
        self._accepted = 0
        self._buffered = 0
        self._unread: deque[int] = deque()
        """Streams whose messages have arrived, but are not read yet."""

    # --- requests ------------------------------------------------------------------------------

    def push_pull(self, node: str, address: Address, join: bool, now: float, done: Done) -> int:
        """Exchanges the whole state. `done` gets an error text or None. Returns the sid."""

        def request() -> bytes:
            return self._local_state(join)

        def refuse(message: StreamMessage) -> str | None:
            if isinstance(message, ErrorReply):
                return f"remote error: {message.text}"
            return f"expected a push/pull, received {type(message).__name__}"

        deadline = now + self._config.tcp_timeout_s
        return self._open(node, address, deadline, request, refuse, done, join)

    def ping(self, node: Node, ping: Ping, deadline: float, ok: Callable[[], None]) -> None:
        """Pings over a stream. `ok` is called if the answer arrives before `deadline`."""

        def answer(message: StreamMessage) -> str | None:
            if not isinstance(message, Ack) or message.seq_no != ping.seq_no:
                return "unexpected answer to a fallback ping"
            ok()
            return None

        self._open(node.name, node.address, deadline, lambda: encode_ping(ping), answer, _quiet)

    def user_message(self, node: str, address: Address, data: bytes, now: float, done: Done) -> int:
        """Sends a user message of any size. `done` is called when it is written."""
        deadline = now + self._config.tcp_timeout_s
        return self._open(node, address, deadline, lambda: encode_user_stream(data), None, done)

    # --- inputs --------------------------------------------------------------------------------

    def accepted(self, sid: int, source: Address, now: float) -> None:
        """Handles a stream that a peer opened."""
        if self._accepted >= ACCEPTED_MAX:
            self._log.error("too many pending streams, refusing %s", host_port(source))
            self._emit(CloseStream(sid))
            return
        self._accepted += 1
        timer = self._timers.add(
            now + self._config.tcp_timeout_s, lambda _: self._end(sid, "i/o timeout")
        )
        self._sessions[sid] = _Session(host_port(source), self._reader(), timer)

    def connected(self, sid: int) -> None:
        """Sends the request, because the stream is now connected."""
        session = self._sessions.get(sid)
        if session is None or session.request is None:
            return
        self._write(sid, session.request())
        if session.on_message is None:
            self._end(sid, None)

    def data(self, sid: int, data: bytes, now: float) -> None:
        """Handles bytes from a stream. Those of a closed stream are ignored."""
        session = self._sessions.get(sid)
        if session is None:
            return
        self._read(sid, session, lambda: session.reader.feed(data), now)

    def _continue_later(self, sid: int, now: float) -> None:
        """Schedules the next portion of a message that takes long to read."""
        if not self._unread:
            self._timers.add(now + _PAUSE_S, self._continue)
        if sid not in self._unread:
            self._unread.append(sid)

    def _continue(self, now: float) -> None:
        """Reads the next portion of one message, and leaves time for other work afterwards."""
        sid = self._unread.popleft()
        if self._unread:
            self._timers.add(now + _PAUSE_S, self._continue)
        session = self._sessions.get(sid)
        if session is not None and session.merging is not None:
            self._continue_merging(sid, session, session.merging, now)
        elif session is not None:
            self._read(sid, session, session.reader.work, now)

    def _read(
        self, sid: int, session: _Session, read: Callable[[], StreamMessage | None], now: float
    ) -> None:
        incoming = session.request is None
        try:
            message = read()
            if incoming:
                self._buffered += session.reader.held - session.held
                session.held = session.reader.held
                if self._buffered > _BUFFERED_BYTES_MAX:
                    raise WireError("too much state is being received at once")
        except WireError as error:
            self._log.error("failed to receive: %s from=%s", error, session.peer)
            if incoming:
                self._write(sid, encode_error(str(error)))
            self._end(sid, str(error))
            return
        if message is None:
            if session.reader.busy:
                self._continue_later(sid, now)
            elif session.ended:
                self._end(sid, "unexpected EOF")
            return
        if isinstance(message, PushPull) and (incoming or session.join is not None):
            join = message.join if session.join is None else session.join
            session.merging = self._exchanged(sid, message, join, incoming=incoming)
            others = incoming and bool(self._unread)
            if incoming:  # even if it ends at once, so that the next one waits
                self._continue_later(sid, now)
            if not others:
                self._continue_merging(sid, session, session.merging, now)
        elif incoming:
            self._end(sid, self._answer(sid, message))
        else:
            self._end(sid, session.on_message(message) if session.on_message else None)

    def _continue_merging(
        self, sid: int, session: _Session, merging: Steps[str | None], now: float
    ) -> None:
        """Merges the next part of a peer's table."""
        self._now = now
        try:
            next(merging)
        except StopIteration as finished:
            self._end(sid, finished.value)
        else:
            self._continue_later(sid, now)

    def eof(self, sid: int) -> None:
        """Handles the end of the peer's data."""
        session = self._sessions.get(sid)
        if session is not None and (session.reader.busy or session.merging is not None):
            session.ended = True  # the message may be complete, but not read yet
            return
        self._end(sid, "unexpected EOF")

    def failed(self, sid: int, reason: str) -> None:
        """Ends a stream that could not be opened, or broke."""
        self._end(sid, reason, close=False)

    # --- sessions ------------------------------------------------------------------------------

    def _open(
        self,
        node: str,
        address: Address,
        deadline: float,
        request: Callable[[], bytes],
        on_message: OnMessage | None,
        done: Done,
        join: bool | None = None,
    ) -> int:
        self._last_sid += 2
        sid = self._last_sid
        if not node:
            node = self._membership.name_at(address)
        if not node and self._config.require_node_names:
            # Reported by a timer, because the caller does not know the sid yet.
            timer = self._timers.add(0.0, lambda _: self._end(sid, _NAMES_REQUIRED, close=False))
        else:
            timer = self._timers.add(deadline, lambda _: self._end(sid, "i/o timeout"))
            self._emit(OpenStream(sid, node, address, deadline))
        peer = f"{node} {host_port(address)}"
        self._sessions[sid] = _Session(peer, self._reader(), timer, request, on_message, done, join)
        return sid

    def _end(self, sid: int, error: str | None, close: bool = True) -> None:
        session = self._sessions.pop(sid, None)
        if session is None:
            return
        session.timer.cancel()
        if close:
            self._emit(CloseStream(sid))
        if session.request is None:
            self._accepted -= 1
            self._buffered -= session.held
            if error is not None and session.reader.held:
                self._log.error("failed push/pull or message: %s from=%s", error, session.peer)
        if session.done is not None:
            session.done(error)

    def _reader(self) -> StreamReader:
        return StreamReader(self._config.keyring, self._config.verify_incoming)

    def _write(self, sid: int, message: bytes) -> None:
        config = self._config
        data = wrap_stream(
            message,
            compress=config.compress and len(message) <= config.compress_max_bytes,
            keyring=self._sealer.keyring,
            encryption_version=config.encryption_version,
            nonce=self._sealer.nonce(),
        )
        self._emit(WriteStream(sid, data))

    # --- messages ------------------------------------------------------------------------------

    def _answer(self, sid: int, message: StreamMessage) -> str | None:
        """Handles a message on an accepted stream. Returns an error text or None."""
        if isinstance(message, UserMessage):
            self._delegate.notify_message(message.data)
            return None
        if isinstance(message, Ping):
            if message.node and message.node != self._config.name:
                return f"got ping for unexpected node {message.node!r}"
            self._write(sid, encode_ack(Ack(message.seq_no)))
            return None
        return f"unexpected {type(message).__name__}"

    def _local_state(self, join: bool) -> bytes:
        return encode_push_pull(join, self._membership.rows(), self._delegate.local_state(join))

    def _exchanged(
        self, sid: int, message: PushPull, join: bool, *, incoming: bool
    ) -> Steps[str | None]:
        """Merges a peer's table. If the peer asked for the exchange, it first gets our table."""
        if incoming:
            self._write(sid, self._local_state(message.join))
        return (yield from self._merged(message, join, asked=not incoming))

    def _merged(self, message: PushPull, join: bool, *, asked: bool) -> Steps[str | None]:
        """Merges a peer's table in steps. Returns why it is refused, or None."""
        error = self._membership.incompatible(message.rows)
        if error is not None:
            return error
        for portion in _portions(message.rows, _JUDGED_AT_ONCE) if join else ():
            error = self._delegate.notify_merge(
                [
                    Node(r.name, r.addr, r.port, r.meta, r.versions, r.state, r.incarnation)
                    for r in portion
                ]
            )
            if error is not None:
                return error
            if len(portion) == _JUDGED_AT_ONCE:
                yield
        for portion in _portions(message.rows, _ROWS_AT_ONCE):
            self._membership.merge(portion, self._now, asked=asked)
            if len(portion) == _ROWS_AT_ONCE:
                yield
        if message.user_state is not None:
            yield from self._delegate.merge_remote_state(message.user_state, join)
        return None


def _portions(rows: Sequence[NodeRow], size: int) -> Iterator[Sequence[NodeRow]]:
    return (rows[at : at + size] for at in range(0, len(rows), size))


def _quiet(error: str | None) -> None:
    """Ignores the error of a ping over a stream, because the probe reports the failure."""
