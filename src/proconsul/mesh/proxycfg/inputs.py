"""The results from which the configuration of one proxy is computed.

The first configuration waits for all queries, because Envoy may have everything from before a restart of the
agent, and would take less for a removal. After that, a query delays only the `SnapshotSection` that needs it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, NamedTuple

from proconsul.mesh.proxycfg.queries import OWN_READER, ProxyQueries, ProxyQuery, QueryKey
from proconsul.util.steps import Steps

RESUME_S_MAX = 10.0
"""How long a running Envoy keeps its configuration while only optional results are missing. The limit lets
new intentions reach it while another datacenter is down."""
BATCHED_QUERIES_MIN = 100
BATCH_S_PER_QUERY = 0.00025
"""A proxy with that many queries collects first results for this long, unless no other is pending. Thousands
of certificates arrive one by one, and each would otherwise cause a run over all services. Changes of earlier
results never wait."""
_visible_state = attrgetter("value", "is_settled", "is_token_unknown")
"""Returns all that `ProxyInputs.get` takes from a query."""


@dataclass(slots=True)
class SnapshotSection:
    """A part of a snapshot without which the rest works, such as one upstream."""

    value: Any = None


class _Block(NamedTuple):
    """What a function of `ProxyInputs.reuse` has read, and what it has contributed to its run."""

    arguments: tuple[Any, ...]
    keys: set[QueryKey]
    queries: list[ProxyQuery]
    states: list[Any]
    """The `_visible_state` of each of `queries`."""
    sections: dict[str, Any]
    problems: list[str]
    value: Any


class ProxyInputs:
    """The queries that one computation needs.

    The computation asks for a result by `get`, which starts the query. It is run again whenever `changed`
    is set. Queries that it does not ask for any more are stopped.
    """

    def __init__(self, queries: ProxyQueries) -> None:
        self.envoy_domain = ""
        """The trust domain in the names of the connected Envoy's clusters. It is empty for a new Envoy."""
        self.splicer_directory = ""
        """The directory of the connected Envoy's splicer, if it has one."""
        self.envoy_version: tuple[int, ...] = ()
        """The version that the connected Envoy reports, if any."""
        self.withholds_leaves = False
        """True while the proxy has no valid token. No certificate is requested for it then."""
        self._queries = queries
        self._token = ""
        self._listening: dict[QueryKey, ProxyQuery] = {}
        self._used: set[QueryKey] = set()
        """The part of `_listening` that the present run has asked for."""
        self._pending: set[ProxyQuery] = set()
        """The queries in `_listening` that are not settled."""
        self._batch_timer: asyncio.TimerHandle | None = None
        self._is_complete = False
        self._is_resuming = False
        self._resume_timer: asyncio.TimerHandle | None = None
        self._sections: dict[str, Any] = {}
        self._served: dict[str, Any] | None = None
        """The sections of the last run that had a result; None before the first."""
        self._derived: dict[Hashable, tuple[Any, Any]] = {}
        self._blocks: dict[Hashable, _Block] = {}
        self._earlier_blocks: dict[Hashable, _Block] = {}
        """Only those of the last run, because the queries of older ones may have been stopped."""
        self._present: dict[str, frozenset[Any]] = {}
        self._lingering: dict[str, dict[Any, asyncio.TimerHandle]] = {}
        self.problems: list[str] = []
        """What the last run has left out, and why."""
        self.is_token_unknown = False
        """True if a query of the last run failed because its token does not exist."""
        self.changed = asyncio.Event()

    def attach(self, envoy_domain: str) -> None:
        """Notes that an Envoy has connected. If it has clusters, the next result waits for all queries."""
        self._stop_resuming()
        self.envoy_domain = envoy_domain
        self._is_resuming = bool(envoy_domain)

    def withhold_leaves(self, is_withheld: bool) -> None:
        """Sets `withholds_leaves`. After it has ended, the next result waits for all queries.

        The earlier sections lack the certificates, and may have been read with other permissions.
        """
        if self.withholds_leaves and not is_withheld:
            self._served = None
            self.attach(self.envoy_domain)
        self.withholds_leaves = is_withheld

    def _awaits_optional_results(self) -> bool:
        """Without them, Envoy would lose routes, or fail over to a datacenter that has no instance."""
        if not self._is_resuming:
            return False
        if all(self._listening[key].is_answered for key in self._used):
            self._stop_resuming()
        elif self._resume_timer is None:
            loop = asyncio.get_running_loop()
            self._resume_timer = loop.call_later(RESUME_S_MAX, self._stop_resuming)
        return self._is_resuming

    def _stop_resuming(self) -> None:
        self._is_resuming = False
        if self._resume_timer is not None:
            self._resume_timer.cancel()
            self._resume_timer = None
            self.changed.set()

    def naming_domain(self, current: str) -> str:
        """Returns the trust domain for the names of clusters: the first one that this Envoy has seen.

        Renaming a cluster would replace it, and all filter chains that lead to it.
        """
        self.envoy_domain = self.envoy_domain or current
        return self.envoy_domain

    def compute[T](self, token: str, computation: Steps[T]) -> Steps[T | None]:
        """Runs a computation that uses `get`. Returns None if it missed a result that is still to come."""
        self._token = token
        self._used = set()
        self._is_complete = True
        self.is_token_unknown = False
        self._sections = {}
        self.problems = []
        self._earlier_blocks = self._blocks
        self._blocks = {}
        result = yield from computation
        if not self._is_complete or (result is not None and self._awaits_optional_results()):
            return None
        if result is not None:
            self._served = self._sections
        for key in self._listening.keys() - self._used:
            self._leave(key)
        return result

    def _leave(self, key: QueryKey) -> None:
        self._queries.leave(key, self._on_change)
        self._pending.discard(self._listening.pop(key))

    def _on_change(self, query: ProxyQuery) -> None:
        is_first = query in self._pending and query.is_settled
        if is_first:
            self._pending.remove(query)
        if not (is_first and self._pending and len(self._listening) >= BATCHED_QUERIES_MIN):
            self._end_batch()
        elif self._batch_timer is None:
            delay_s = len(self._listening) * BATCH_S_PER_QUERY
            self._batch_timer = asyncio.get_running_loop().call_later(delay_s, self._end_batch)

    def _end_batch(self) -> None:
        if self._batch_timer is not None:
            self._batch_timer.cancel()
            self._batch_timer = None
        self.changed.set()

    def get[*Arguments, T](
        self, fetch: Callable[[ProxyQuery, *Arguments], Awaitable[T]], *arguments: *Arguments
    ) -> T | None:
        """Returns the newest result, or None if there is none. The arguments must be hashable."""
        key = QueryKey(fetch, arguments, self._token)
        common = None if self._token == OWN_READER else self._queries.common
        value: T | None = self._value(
            QueryKey(fetch, arguments, common.token_for(key)) if common else key
        )
        return value

    def get_local[*Arguments, T](
        self, fetch: Callable[[ProxyQuery, *Arguments], Awaitable[T]], *arguments: *Arguments
    ) -> T | None:
        """Does the same as `get` for a fact about this machine, which all proxies share."""
        value: T | None = self._value(QueryKey(fetch, arguments, None))
        return value

    def _value(self, key: QueryKey) -> Any:
        self._used.add(key)
        if (query := self._listening.get(key)) is None:
            query = self._listening[key] = self._queries.listen(key, self._on_change)
            if not query.is_settled:
                self._pending.add(query)
        self._is_complete &= query.is_settled
        self.is_token_unknown |= query.is_token_unknown
        return query.value

    def derive[*Arguments, T](
        self, slot: int, function: Callable[[*Arguments], Steps[T]], *arguments: *Arguments
    ) -> Steps[T]:
        """Returns the result of a pure function. It runs only if the slot last had other arguments."""
        before = self._derived.get((function, slot))
        value: T = (
            before[1] if before and before[0] == arguments else (yield from function(*arguments))
        )
        self._derived[function, slot] = arguments, value
        return value

    def reuse[*Arguments, T](
        self, name: str, collect: Callable[[ProxyInputs, *Arguments], T], *arguments: *Arguments
    ) -> T:
        """Returns `collect(self, *arguments)`, or its last result if nothing that it has read has changed.

        The function may depend only on its arguments, on `get` and on `withholds_leaves`. It always runs
        for a dataplane, whose queries depend on the present permissions of its token.
        """
        if self._queries.common:
            return collect(self, *arguments)
        given = (self._token, self.withholds_leaves, *arguments)
        block = self._earlier_blocks.get((collect, name))
        if (
            block is None
            or block.arguments != given
            or block.states != list(map(_visible_state, block.queries))
        ):
            block = self._run_block(given, lambda: collect(self, *arguments))
            is_final = all(row.is_settled and not row.is_token_unknown for row in block.queries)
        else:
            is_final = True
        if is_final:
            self._blocks[collect, name] = block
        self._used |= block.keys
        self._sections |= block.sections
        self.problems += block.problems
        value: T = block.value
        return value

    def _run_block(self, arguments: tuple[Any, ...], collect: Callable[[], object]) -> _Block:
        outer = self._used, self._sections, self.problems
        keys = self._used = set()
        sections = self._sections = {}
        problems = self.problems = []
        try:
            value = collect()
        finally:
            self._used, self._sections, self.problems = outer
        queries = [self._listening[key] for key in keys]
        states = list(map(_visible_state, queries))
        return _Block(arguments, keys, queries, states, sections, problems, value)

    def linger[T](self, name: str, members: frozenset[T], duration_s: float) -> frozenset[T]:
        """Returns `members`, and those of earlier runs that have been missing for less than `duration_s`.

        `name` tells the sets of a proxy apart. A restart of the agent forgets them.
        """
        timers = self._lingering.setdefault(name, {})

        def expire(member: T) -> None:
            del timers[member]
            self.changed.set()

        if (before := self._present.get(name, frozenset())) is not members:
            for member in members.intersection(timers):
                timers.pop(member).cancel()
            for member in before - members:
                timers[member] = asyncio.get_running_loop().call_later(duration_s, expire, member)
            self._present[name] = members
        return members.union(timers) if timers else members

    @contextmanager
    def section(self, name: str) -> Iterator[SnapshotSection]:
        """Isolates a block that sets the section's value. `name` must be unique in the proxy.

        While a query of the block is pending, the section has its previous value, or None if it is new. If
        the block raises ValueError, the value is None.
        """
        section = SnapshotSection()
        was_complete = self._is_complete
        self._is_complete = True
        try:
            yield section
        except ValueError as error:
            section.value = None
            self.leave_out(name, error)
        if not self._is_complete and self._served is not None:
            section.value = self._served.get(name)
            self._is_complete = True
        self._sections[name] = section.value
        self._is_complete &= was_complete

    def get_section[*Arguments, T](
        self,
        name: str,
        fetch: Callable[[ProxyQuery, *Arguments], Awaitable[T]],
        *arguments: *Arguments,
    ) -> T | None:
        """Returns the value of a section that consists of a single query."""
        with self.section(name) as section:
            section.value = self.get(fetch, *arguments)
        value: T | None = section.value
        return value

    @property
    def is_waiting(self) -> bool:
        """True if a query of the current section has neither a result nor a lasting error yet."""
        return not self._is_complete

    @property
    def has_revoked_results(self) -> bool:
        """True if the token may no longer read one of the results."""
        return any(query.is_revoked for query in self._listening.values())

    def denied_queries(self, fetch: object) -> list[ProxyQuery]:
        """Returns the queries of this kind for which the token of the last run lacks a permission."""
        queries = (self._listening[key] for key in self._used if key.fetch is fetch)
        return [query for query in queries if query.is_denied]

    def leave_out(self, name: str, reason: object) -> None:
        """Notes for the log why something is missing."""
        self.problems.append(f"{name} is left out: {reason}")

    def close(self) -> None:
        """Stops all queries that no other proxy needs."""
        self._stop_resuming()
        for timers in self._lingering.values():
            for timer in timers.values():
                timer.cancel()
        if self._batch_timer is not None:
            self._end_batch()
        self._blocks = {}
        for key in list(self._listening):
            self._leave(key)
