"""A cache of encoded answers.

On a server, they are valid until the next commit and for at most a second. On a client, they are valid for
as long as the views that they were made from are current.

The most frequent questions come again within moments. An answer without a random choice is stored as
bytes. If an answer is chosen from equivalent addresses, all of them are stored, and each client gets
another choice. The second is needed because permissions may change without a commit on this agent,
and because the zone's serial number is the time.
"""

import math
from collections.abc import Callable
from typing import NamedTuple

from proconsul.agent.agent import Agent
from proconsul.interfaces.dns.reply import DnsReply
from proconsul.interfaces.dns.settings import DnsSettings
from proconsul.interfaces.dns.srv_pool import SrvPool, srv_pool
from proconsul.rpc.dependencies import Dependencies
from proconsul.runtime.sweeper import Sweeper
from proconsul.util.clock import Rng
from proconsul.wire import dns

ENTRIES_MAX = 8192
REQUEST_BYTES_MAX = 512
"""Answers to longer questions are not stored."""
POOL_MAX = 1024
"""Larger pools take too long to encode, and choosing a few records from them is quick anyway."""
BYTES_MAX = 16 << 20
"""The limit of all entries together, as clients choose how many questions they ask."""
_NAME = dns.HEADER_BYTES - 2
"""The position of the question's name in a stored answer."""
_RECORD_BYTES = 400
"""The memory that one record of a pool needs."""


class Pool(NamedTuple):
    """Records of which an answer has `held`, in any order, between `head` and `tail`."""

    head: bytes
    records: list[bytes]
    held: int
    tail: bytes


class _Entry(NamedTuple):
    answer: bytes | Pool | SrvPool | None
    """None marks a question that came once, and whose answer is too expensive to be stored for that."""
    size: int
    views: list[Dependencies]
    expires_at: float


class AnswerCache:
    """Answers by the bytes of the question, without its id and with its name in lower case.

    Resolvers vary the case of the name each time, and the answer must repeat it unchanged.
    """

    def __init__(
        self,
        agent: Agent,
        settings: DnsSettings,
        token: Callable[[], str],
        rng: Rng,
        clock: Callable[[], float],
    ) -> None:
        self._agent = agent
        self._settings = settings
        self._token = token
        self._rng = rng
        self._clock = clock
        self._version: tuple[int | None, int, str] = (-1, 0, "")
        """The state for which the answers are valid: see `version`."""
        self._answers: dict[tuple[bytes, bool], _Entry] = {}
        self._sweeper = Sweeper(self._clear)
        self._free_bytes = BYTES_MAX

    def version(self) -> tuple[int | None, int, str]:
        """Returns the version of the state, the second and the token. Answers are valid for these only."""
        state = self._agent.state_version()
        return state, 0 if state is None else int(self._clock()), self._token()

    def get(self, request: bytes, tcp: bool) -> bytes | None:
        """Returns the answer if it is stored and still valid."""
        version = self.version()
        if version != self._version:
            self._version = version
            self._clear()
            return None
        entry = self._answers.get((question_key(request), tcp))
        if entry is None or (found := entry.answer) is None or entry.expires_at <= self._clock():
            return None
        for view in entry.views:
            known_leader, age_ns = self._agent.contact_if_unchanged(view) or (False, 0)
            is_fresh = known_leader and age_ns <= self._settings.max_stale_ns
            if not is_fresh or not view.watch.is_current(view.index):
                return None
        if isinstance(found, SrvPool):
            found = found.draw(self._rng)
        elif isinstance(found, Pool):
            drawn = b"".join(self._rng.sample(found.records, found.held))
            found = b"".join((found.head, drawn, found.tail))
        end = request.find(0, dns.HEADER_BYTES)
        return b"".join(
            (request[:2], found[:_NAME], request[dns.HEADER_BYTES : end], found[end - 2 :])
        )

    def put(
        self,
        request: bytes,
        tcp: bool,
        reply: DnsReply,
        answer: bytes,
        edns: dns.Edns | None,
        views: list[Dependencies],
    ) -> None:
        """Stores an answer that was made for the current `version`, if other clients may get it, too."""
        if not reply.is_repeatable or len(request) > REQUEST_BYTES_MAX:
            return
        if self._version[0] is None and not views:
            return
        has_serial = reply.authority or reply.question.qtype == dns.SOA
        # An answer with an alias contains a random choice of instances, which must not be kept for long.
        has_alias = len(views) > 1
        expires_at = int(self._clock()) + 1 if has_serial or has_alias else math.inf
        key = question_key(request), tcp
        came_before = self._forget(key)
        cached: bytes | Pool | SrvPool | None = answer[2:]
        size = len(answer) + len(request)
        if reply.choices > 1:
            cached = None
            size += len(reply.pool) * _RECORD_BYTES
            if views and reply.entries is not None:  # they may outlive their view here
                size += len(reply.entries.all) * _RECORD_BYTES
            is_ready = reply.entries is not None  # other records have to be encoded first
            if (is_ready or came_before) and size <= self._free_bytes:
                cached = self._pool(reply, answer, tcp, edns)
        if size <= self._free_bytes and len(self._answers) < ENTRIES_MAX:
            entry = _Entry(cached, size if cached is not None else len(request), views, expires_at)
            self._answers[key] = entry
            self._free_bytes -= entry.size
            self._sweeper.schedule()
        elif views and self._answers:  # no commit ever empties the cache of a client
            self._forget(next(iter(self._answers)))

    def _clear(self) -> None:
        self._answers.clear()
        self._free_bytes = BYTES_MAX

    def _forget(self, key: tuple[bytes, bool]) -> bool:
        if (entry := self._answers.pop(key, None)) is not None:
            self._free_bytes += entry.size
        return entry is not None

    def _pool(
        self, reply: DnsReply, answer: bytes, tcp: bool, edns: dns.Edns | None
    ) -> Pool | SrvPool | None:
        if reply.pool:
            return _pool(reply, answer)
        flags = int.from_bytes(answer[2:4], "big")
        return None if tcp else srv_pool(reply, flags, self._settings, edns)


def question_key(request: bytes) -> bytes:
    """Returns the request without its id and with its name in lower case.

    This does not change the lengths of labels, since none of them is the code of a capital letter.
    """
    end = request.find(0, dns.HEADER_BYTES)
    return request[2 : dns.HEADER_BYTES] + request[dns.HEADER_BYTES : end].lower() + request[end:]


def _pool(reply: DnsReply, answer: bytes) -> Pool | None:
    """Returns None if the records differ in size, or if `trim` had to find out how many fit."""
    held = len(reply.answer)
    if len(reply.pool) > POOL_MAX:
        return None
    records = [dns.short_record(instance.answer[0]) for instance in reply.pool]
    size = len(records[0])
    if not reply.compress or held != reply.drawn:
        return None
    if any(len(record) != size for record in records):
        return None
    start = dns.HEADER_BYTES + dns.name_bytes(reply.question.name) + 4
    return Pool(answer[2:start], records, held, answer[start + held * size :])
