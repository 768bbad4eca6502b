"""Keeps every blocking query open on a server in memory, and checks each one after every change."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from copy import replace
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import asdict

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.log.messages import MessageType as Type
from proconsul.domain.mesh.ca import types as ca
from proconsul.reads.agent_cache import types as cache_types
from proconsul.reads.agent_cache.cache import Cache
from proconsul.reads.views.health import ViewResponse
from proconsul.rpc.methods import HEALTH_SERVICE_NODES, INTERNAL_EXPORTED_TO_PEER
from proconsul.rpc.table import Method
from proconsul.runtime.scope import TaskScope
from proconsul.settings.limits import CacheOptions
from proconsul.util.errors import ProconsulError
from tests.property.wake_commands import IDS, Command
from tests.property.wake_queries import BLOCKING, FIELDS, PATHS
from tests.property.wake_subscribers import Subscribers
from tests.support.http_in_memory import HttpInMemory
from tests.support.views_in_memory import ClientInMemory

WRITE_S = 0.6
RESTORE_S = 5.0
"""The virtual time in which all watchers must have noticed a write, and a restore."""
_CACHED = {
    kind.method: kind
    for kind in vars(cache_types).values()
    if isinstance(kind, cache_types.CacheType) and kind.blocking
}
_WATCHERS = ("watcher", "agent's cache", "watcher of a view", "stale watcher of a view")
type Call = Callable[[Any], Awaitable[Any]]


class Result(NamedTuple):
    """The index and the other fields of a response, or 0 and the message of an error."""

    raft_index: int
    content: Any
    is_filtered: bool = False
    """It is no part of the content, because hidden rows must not wake a watcher."""


async def result_of(call: Call, request: Any) -> Result:
    try:
        fields = asdict(await call(request))
    except ProconsulError as error:
        return Result(0, str(error))
    del fields["last_contact_ns"]
    fields.pop("versions", None)  # these are indexes too, and may rise without a change
    return Result(fields.pop("index"), fields, bool(fields.pop("is_filtered")))


class Watcher:
    """Follows one query as a client does: it sends the index of each response with the next request."""

    def __init__(self, call: Call, request: Any) -> None:
        self._call = call
        self._request = request
        self.result = Result(0, None)
        self.task: asyncio.Task[None] | None = None

    def resume(self, scope: TaskScope) -> None:
        """Continues after an error or a cancellation."""
        if self.task is None or self.task.done():
            self.task = scope.spawn("watcher", self._follow())

    async def _follow(self) -> None:
        while True:
            request = replace(self._request, min_query_index=self.result.raft_index)
            self.result = await result_of(self._call, request)
            if not self.result.raft_index:
                return


class WatchedServer:
    """A server with default deny, and watchers that use a token with `rules`, or a management token."""

    def __init__(self, rules: str | None) -> None:
        self._http = http = HttpInMemory(acls=True, has_all_reads=True)
        self._token = "management" if rules is None else "restricted"
        self._scope = TaskScope("watchers")
        _ = self._scope.spawn("tokens", http.tokens.watches.run())
        self._cache = Cache(
            http.core.rpc,
            self._scope,
            random.Random(0),
            http.metrics,
            CacheOptions(),
            self._authorizer,
        )
        self.client = ClientInMemory(http, self._scope)
        self._subscribers = Subscribers(http, self.client.publisher, self._scope, self._token)
        self._queries = [
            (method, method.request(**{"datacenter": "dc1", "token": self._token, **fields}))
            for method in BLOCKING
            for fields in FIELDS[method]
        ]
        self._watchers = [
            [Watcher(call, request) for call in self._calls(method)]
            for method, request in self._queries
        ]
        self._results = [Result(0, None)] * len(self._queries)
        self.changed: set[Method] = set()
        """The methods whose results a write has changed."""
        for command in _first_commands(rules or ""):
            self.commit(command)

    def _calls(self, method: Method) -> list[Call]:
        async def cached(request: Any) -> Any:
            return (await self._cache.get(_CACHED[method], request))[0]

        direct = partial(self._http.core.rpc, method)
        if method is HEALTH_SERVICE_NODES:
            views = self.client.views
            return [direct, cached, views.read, lambda r: views.read(replace(r, allow_stale=True))]
        return [direct, cached] if method in _CACHED else [direct]

    async def _authorizer(self, token: str) -> Authorizer | None:
        try:
            return await self._http.tokens.resolve(token)
        except ProconsulError:
            return None

    def commit(self, command: Command) -> None:
        """Applies a command without any check, completed as a leader would."""
        (type_, request) = command
        store = self._http.context.store
        if (
            type_ is Type.SESSION
            and request.op == "create"
            and request.session.id in store.tables.sessions
        ):
            return  # a leader never reuses an ID
        if type_ is Type.CONNECT_CA and (config := store.connect.config().value):
            expected = replace(request.config, modify_index=config.modify_index)
            request = replace(request, index=store.connect.roots_index, config=expected)
        self._http.apply(type_, request)

    async def write(self, command: Command) -> None:
        """Applies a command. If it changes a result, the index must rise and the watchers must have it."""
        before = self._results
        authorizer = await self._authorizer(self._token)
        self.commit(command)
        await self.check(WRITE_S)
        if await self._authorizer(self._token) is not authorizer:
            return  # an index belongs to the rows, so other permissions wake a query without raising it
        for query, old, new in zip(self._queries, before, self._results, strict=True):
            if old.content != new.content:
                self.changed.add(query[0])
            if _is_about_another_catalog(command, *query):
                assert new == old, f"the command has changed another catalog: {query}"
            if not old.raft_index or not new.raft_index:
                continue
            if old.content != new.content:
                assert new.raft_index > old.raft_index, f"the index did not rise: {query}"
            elif command[0] is not Type.TOMBSTONE:
                assert new.raft_index >= old.raft_index, f"the index fell: {query}"

    def save(self) -> tuple[int, bytes]:
        return self._http.context.index, b"".join(self._http.context.fsm.snapshot())

    async def restore(self, backup: tuple[int, bytes], *, wipes: bool) -> None:
        """Restores a backup. If that `wipes` the server, the log restarts while the watchers are away."""
        away = [watcher for group in self._watchers for watcher in group] if wipes else []
        for watcher in away:
            assert watcher.task is not None
            watcher.task.cancel()
        await asyncio.sleep(WRITE_S)
        self._http.context.fsm.restore([backup[1]])
        if wipes:
            self._http.context.index = backup[0] + 1
            for group, fresh in zip(self._watchers, await self._read_all(), strict=True):
                for watcher in group:
                    # No server can tell equal indexes apart, so agents drop theirs after a disconnect.
                    if watcher.result.raft_index == fresh.raft_index:
                        watcher.result = Result(0, None)
        await self.check(RESTORE_S)

    async def _read_all(self) -> list[Result]:
        rpc = self._http.core.rpc
        return [await result_of(partial(rpc, name), request) for name, request in self._queries]

    async def check(self, within_s: float) -> None:
        """Asserts that all watchers and caches have what a fresh read returns."""
        for group in self._watchers:
            for watcher in group:
                watcher.resume(self._scope)
        await self._check_response_cache()
        await asyncio.sleep(within_s)
        await self._subscribers.check()
        self._results = await self._read_all()
        for query, group, fresh in zip(self._queries, self._watchers, self._results, strict=True):
            for watcher, what in zip(group, _WATCHERS, strict=False):
                assert watcher.result.content == fresh.content, f"the {what} is stale: {query}"
            if query[0] is HEALTH_SERVICE_NODES and fresh.raft_index:
                await self._check_view(query[1], fresh)

    async def _check_view(self, request: Any, fresh: Result) -> None:
        found = await self.client.views.read(replace(request, allow_stale=True))
        assert found.nodes == fresh.content["nodes"], f"the view is stale: {request}"
        if fresh.is_filtered or not (request.tag_filter or request.node_meta_filters):
            assert bool(found.is_filtered) == fresh.is_filtered, request
        assert found.index <= fresh.raft_index  # an index may also rise without a change
        if self._token == "management" and not request.ingress:
            assert isinstance(found, ViewResponse), f"there is no view: {request}"

    async def _check_response_cache(self) -> None:
        for path in PATHS:
            cached = self._http.lookup(f"/v1/{path}", self._token)
            fresh = await self._http.send_request(
                f"/v1/{path}", self._token, is_stored=cached is None
            )
            if cached is not None:
                expected = (fresh.status, fresh.head, fresh.body)
                assert (cached.status, cached.head, cached.body) == expected, f"{path} is stale"

    async def aclose(self) -> None:
        self._cache.close()
        await self._scope.aclose()


def _is_about_another_catalog(command: Command, method: Method, request: Any) -> bool:
    """Returns True if the command writes a peer's rows, and the query reads only ours or another peer's."""
    written = getattr(command[1], "peer_name", None)
    if not written or not method.accepts_peer or request.peer_name == "":
        return False
    return method is not INTERNAL_EXPORTED_TO_PEER and written.lower() != request.peer_name


def _first_commands(rules: str) -> list[Command]:
    policies = [
        t.ACLPolicy(id=t.POLICY_MANAGEMENT_ID, name="global-management", rules=t.MANAGEMENT_RULES),
        t.ACLPolicy(id=IDS[0], name="a", rules=rules),
    ]
    tokens = [
        t.ACLToken(accessor_id=policy.id, secret_id=secret, policies=[t.ACLLink(policy.id)])
        for secret, policy in zip(("management", "restricted"), policies, strict=True)
    ]
    config = ca.CAConfiguration(cluster_id=IDS[0], provider="consul")
    return [
        (Type.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest(policies)),
        (Type.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest(tokens)),
        (Type.CONNECT_CA, ca.CARequest(op=ca.CA_SET_CONFIG, config=config)),
    ]
