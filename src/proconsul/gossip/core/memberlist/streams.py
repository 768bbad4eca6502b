"""All exchanges of memberlist over streams. Each stream carries one message in each direction."""

import logging
from collections import Counter, deque
from collections.abc import Callable

from msgspec import Struct

from proconsul.gossip.core.memberlist.config import MemberlistConfig
from proconsul.gossip.core.memberlist.membership import MemberTable
from proconsul.gossip.core.memberlist.packets import Sealer
from proconsul.gossip.core.memberlist.tables import TableExchange
from proconsul.gossip.core.memberlist.timers import Timer, TimerHeap
from proconsul.gossip.core.memberlist.types import (
    CloseStream,
    Delegate,
    GossipNode,
    MemberlistOutput,
    OpenStream,
    WriteStream,
)
from proconsul.util.address import Address, host_port
from proconsul.util.errors import WireError
from proconsul.util.refusal import Refusal
from proconsul.util.steps import Steps, run_to_completion
from proconsul.wire.memberlist import Ack, Ping, encode_ack, encode_ping
from proconsul.wire.memberlist_stream import (
    REQUEST,
    REQUEST_BYTES_MAX,
    ErrorReply,
    PushPull,
    StreamMessage,
    StreamReader,
    UserMessage,
    compress_message,
    encode_error,
    encode_user_message,
    wrap_stream,
)

ACCEPTED_MAX = 128
"""How many streams peers may have open at a time, as in memberlist's `maxPushPullRequests`."""
_BUFFERED_BYTES_MAX = 64 << 20
"""The limit for all accepted streams together."""
_PAUSE_S = 0.004
"""The pause between two read steps, which usually take up to 2 ms each."""
_WRITING_PAUSE_S = 0.001
"""The pause between two steps of encoding our table. Many members may wait for it when they join."""
_NAMES_REQUIRED = "memberlist: node names are required by configuration but one was not provided"

type Done = Callable[[str | None], None]
type OnMessage = Callable[[StreamMessage], Refusal | None]


class _Session(Struct):
    """One open stream."""

    peer: str
    reader: StreamReader
    timer: Timer
    request: bytes | None = None
    """The message to write once connected; b"" for a push/pull, and None for an accepted stream."""
    on_message: OnMessage | None = None
    """Checks the response and returns a refusal or None. None for an accepted stream."""
    done: Done | None = None
    join: bool | None = None
    """For an outgoing push/pull: True if it is for a join. None for all other streams."""
    ended: bool = False
    """True if the peer has closed its side."""
    work: Steps[None] | None = None
    """The encoding of our table or the merging of the peer's, while it lasts."""
    writing: bool = False
    """True while `work` encodes our table."""
    held: int = 0
    """This stream's part of `Streams._buffered`."""


class Streams:
    """Opens, serves and closes streams. Every stream has a deadline."""

    def __init__(
        self,
        config: MemberlistConfig,
        delegate: Delegate,
        membership: MemberTable,
        timers: TimerHeap,
        sealer: Sealer,
        emit: Callable[[MemberlistOutput], None],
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
        self._tables = TableExchange(delegate, membership)
        self._accepted: dict[int, str] = {}
        """The host of each stream that a peer opened, the oldest first."""
        self._buffered = 0
        self._unread: deque[int] = deque()
        """Streams whose messages have arrived, but are not read yet, or that have other `work`."""
        self._is_scheduled = False
        """True if there is a timer for `_continue`."""

    # --- requests ------------------------------------------------------------------------------

    def push_pull(self, node: str, address: Address, join: bool, now: float, done: Done) -> int:
        """Exchanges the whole state. `done` gets an error message or None. Returns the sid."""

        def refuse(message: StreamMessage) -> Refusal | None:
            if isinstance(message, ErrorReply):
                return Refusal(f"remote error: {message.text}")
            return Refusal(f"expected a push/pull, received {type(message).__name__}")

        deadline = now + self._config.tcp_timeout_s
        return self._open(node, address, deadline, b"", refuse, done, join)

    def ping(self, node: GossipNode, ping: Ping, deadline: float, ok: Callable[[], None]) -> None:
        """Pings over a stream. `ok` is called if the response arrives before `deadline`."""

        def check_ack(message: StreamMessage) -> Refusal | None:
            if not isinstance(message, Ack) or message.seq_no != ping.seq_no:
                return Refusal("unexpected response to a fallback ping")
            ok()
            return None

        self._open(node.name, node.address, deadline, encode_ping(ping), check_ack)

    # --- inputs --------------------------------------------------------------------------------

    def accepted(self, sid: int, source: Address, now: float) -> None:
        """Handles a stream that a peer opened."""
        if len(self._accepted) >= ACCEPTED_MAX and not self._evict_for(source[0]):
            self._log.error("too many pending streams, refusing %s", host_port(source))
            self._emit(CloseStream(sid))
            return
        timer = self._timers.add(
            now + self._config.tcp_timeout_s, lambda _: self._close(sid, "i/o timeout")
        )
        self._sessions[sid] = _Session(host_port(source), self._reader(), timer)
        self._accepted[sid] = source[0]

    def _evict_for(self, host: str) -> bool:
        """Closes the oldest stream of the host that has the most streams.

        Returns False instead if `host` already has at least about half as many.
        """
        counts = Counter(self._accepted.values())
        ((greediest, count),) = counts.most_common(1)
        if count <= 2 * counts[host] + 1:
            return False
        oldest = next(sid for sid, owner in self._accepted.items() if owner == greediest)
        self._close(oldest, "too many pending streams")
        return True

    def connected(self, sid: int, now: float) -> None:
        """Sends the request, because the stream is now connected."""
        session = self._sessions.get(sid)
        if session is None or session.request is None:
            return
        if session.join is not None:
            session.work = self._write_table(sid, session, session.join)
            self._work(sid, session, session.work, now)
            return
        self._write(sid, session.request)

    def data(self, sid: int, data: bytes, now: float) -> None:
        """Handles bytes from a stream. Those of a closed stream are ignored."""
        session = self._sessions.get(sid)
        if session is None:
            return
        self._read(sid, session, lambda: session.reader.feed(data), now)

    def _continue_later(self, sid: int, now: float, *, first: bool = False) -> None:
        """Schedules the next step of a stream's work: behind all other streams, or `first`."""
        if first:
            if sid in self._unread:
                self._unread.remove(sid)
            self._unread.appendleft(sid)
        elif sid not in self._unread:
            self._unread.append(sid)
        self._schedule(now + (_WRITING_PAUSE_S if first else _PAUSE_S))

    def _schedule(self, when: float) -> None:
        if self._unread and not self._is_scheduled:
            self._is_scheduled = True
            self._timers.add(when, self._continue)

    def _continue(self, now: float) -> None:
        """Does the next step of one stream's work, and leaves time for other work afterwards."""
        self._is_scheduled = False
        sid = self._unread.popleft()
        session = self._sessions.get(sid)
        try:
            if session is not None and session.work is not None:
                self._work(sid, session, session.work, now)
            elif session is not None:
                self._read(sid, session, session.reader.work, now)
        finally:
            self._schedule(now + _PAUSE_S)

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
                    raise WireError("too much state is being received concurrently")
        except WireError as error:
            self._log.error("failed to receive: %s from=%s", error, session.peer)
            if incoming:
                self._write(sid, encode_error(str(error)))
            self._close(sid, str(error))
            return
        if message is None:
            if session.reader.busy:
                self._continue_later(sid, now)
            elif session.ended:
                self._close(sid, "unexpected EOF")
            return
        if isinstance(message, PushPull) and (incoming or session.join is not None):
            join = message.join if session.join is None else session.join
            session.work = self._exchange_tables(sid, session, message, join)
            others = incoming and bool(self._unread)
            if incoming:  # even if it ends immediately, so that the next one waits
                self._continue_later(sid, now)
            if not others:
                self._work(sid, session, session.work, now)
        elif session.on_message is None:
            self._finish(sid, self._serve(sid, message))
        else:
            self._finish(sid, session.on_message(message))

    def _work(self, sid: int, session: _Session, work: Steps[None], now: float) -> None:
        """Runs the next step of `work`. Our table is encoded for one peer after the other."""
        self._tables.now = now
        try:
            next(work)
        except StopIteration:
            session.work = None
        else:
            self._continue_later(sid, now, first=session.writing)

    def eof(self, sid: int) -> None:
        """Handles the end of the peer's data."""
        session = self._sessions.get(sid)
        if session is not None and (session.reader.busy or session.work is not None):
            session.ended = True  # the message may be complete, but not read yet
            return
        self._close(sid, "unexpected EOF")

    def failed(self, sid: int, reason: str) -> None:
        """Closes a stream that could not be opened, or broke."""
        self._close(sid, reason, close=False)

    # --- sessions ------------------------------------------------------------------------------

    def _open(
        self,
        node: str,
        address: Address,
        deadline: float,
        request: bytes,
        on_message: OnMessage,
        done: Done | None = None,
        join: bool | None = None,
    ) -> int:
        self._last_sid += 2
        sid = self._last_sid
        if not node:
            node = self._membership.name_at(address)
        if not node and self._config.require_node_names:
            # Reported by a timer, because the caller does not know the sid yet.
            timer = self._timers.add(0.0, lambda _: self._close(sid, _NAMES_REQUIRED, close=False))
        else:
            timer = self._timers.add(deadline, lambda _: self._close(sid, "i/o timeout"))
            self._emit(OpenStream(sid, node, address, deadline))
        peer = f"{node} {host_port(address)}"
        self._sessions[sid] = _Session(peer, self._reader(), timer, request, on_message, done, join)
        return sid

    def _finish(self, sid: int, refusal: Refusal | None) -> None:
        """Closes a stream whose message was handled or refused."""
        self._close(sid, refusal.reason if refusal else None)

    def _close(self, sid: int, error: str | None, close: bool = True) -> None:
        session = self._sessions.pop(sid, None)
        if session is None:
            return
        session.timer.cancel()
        if close:
            self._emit(CloseStream(sid))
        if session.request is None:
            del self._accepted[sid]
            self._buffered -= session.held
            if error is not None and session.reader.held:
                self._log.error("failed push/pull or message: %s from=%s", error, session.peer)
        if session.done is not None:
            session.done(error)

    def _reader(self) -> StreamReader:
        return StreamReader(self._config.keyring, self._config.verify_incoming)

    def _write(self, sid: int, message: bytes) -> None:
        run_to_completion(self._write_steps(sid, message))

    def _write_steps(self, sid: int, message: bytes) -> Steps[None]:
        config = self._config
        if config.compress and len(message) <= config.compress_max_bytes:
            message = yield from compress_message(message)
        data = wrap_stream(
            message,
            compress=False,
            keyring=self._sealer.keyring,
            encryption_version=config.encryption_version,
            nonce=self._sealer.nonce(),
        )
        self._emit(WriteStream(sid, data))

    # --- messages ------------------------------------------------------------------------------

    def _serve(self, sid: int, message: StreamMessage) -> Refusal | None:
        """Handles a message on an accepted stream. Returns a refusal or None."""
        if isinstance(message, UserMessage):
            data = message.data
            respond = self._config.respond
            if respond is None or data[:1] != REQUEST or len(data) > REQUEST_BYTES_MAX:
                self._delegate.notify_message(data)
            elif (response := respond(data[1:])) is not None:
                self._write(sid, encode_user_message(response))
            return None
        if isinstance(message, Ping):
            if message.node and message.node != self._config.name:
                return Refusal(f"got ping for unexpected node {message.node!r}")
            self._write(sid, encode_ack(Ack(message.seq_no)))
            return None
        return Refusal(f"unexpected {type(message).__name__}")

    def _write_table(self, sid: int, session: _Session, join: bool) -> Steps[None]:
        session.writing = True
        yield from self._write_steps(sid, (yield from self._tables.encode(join)))
        session.writing = False

    def _exchange_tables(
        self, sid: int, session: _Session, message: PushPull, join: bool
    ) -> Steps[None]:
        """Merges a peer's table and closes the stream. A peer that asked for the exchange first gets ours."""
        incoming = session.request is None
        session.writing = False
        if incoming:
            yield from self._write_table(sid, session, join)
        self._finish(sid, (yield from self._tables.merge(message, join, solicited=not incoming)))
