"""The views, cache and HTTP interface of a client agent, connected to a server in memory by encoded calls."""

import asyncio
import copy
import random
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

from proconsul.agent.client import ClientCore
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.authorizer import NOBODY
from proconsul.domain.base import decode, encode
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.subscriptions import ViewEvent
from proconsul.domain.log.messages import MessageType as Type
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.interfaces.http.routes import build_api
from proconsul.reads.agent_cache.cache import Cache
from proconsul.reads.views.health import HealthViews
from proconsul.rpc import methods
from proconsul.rpc.errors import DeadlineError
from proconsul.rpc.table import Call, EndpointTable
from proconsul.runtime.scope import TaskScope
from proconsul.server.streaming.endpoints import streaming
from proconsul.server.streaming.publisher import EventPublisher
from proconsul.settings.limits import CacheOptions
from proconsul.util.errors import ProconsulError
from tests.support.configs import runtime_config
from tests.support.http_in_memory import HttpInMemory

ID = "11111111-1111-1111-1111-111111111111"


class ClientInMemory:
    def __init__(self, server: HttpInMemory, scope: TaskScope) -> None:
        self.server = server
        self._scope = scope
        self.publisher = EventPublisher(server.context.store, server.tokens, lambda: True)
        self.change_server()
        self.error: ProconsulError | None = None
        """Fails the calls of channels."""
        self.is_silent = self.loses_response = False
        self.fetched: list[Any] = []
        """The requests that became ordinary RPCs."""
        self.events: list[ViewEvent] = []
        core = ClientCore.__new__(ClientCore)  # without its sockets
        self.views = core.views = HealthViews("dc1", self, self._fetch, scope, hold_s=7)
        core.acl = server.tokens
        resolve = self.publisher.authorizer_of
        metrics = server.metrics
        cache = Cache(
            core.rpc, scope, random.Random(0), metrics, CacheOptions(), resolve, self.views
        )
        self.agent: Any = SimpleNamespace(
            metrics=metrics, rpc=core.rpc, try_rpc=core.try_rpc, cache=cache, counts_calls=bool,
            contact_if_unchanged=core.contact_if_unchanged, state_version=core.state_version,
            access=SimpleNamespace(has_been_valid=bool, accessor=str, is_secret=lambda _: False),
            core=core,
        )  # fmt: skip
        self.http = copy.copy(server)
        """Its `send_request` and `lookup` go to the client."""
        api = build_api(self.agent, runtime_config("c1", acl_enabled=True))
        self.agent.reader = server.reader
        self.http.serve(api)

    def change_server(self) -> None:
        """Sends further calls to a server with the same state, which knows no channel."""
        routes: Any = self.server
        subsystem = streaming(self.server.context, self.publisher, bool, routes)
        self._table = EndpointTable(subsystem.endpoints)
        for name, loop in subsystem.loops.items():
            _ = self._scope.supervise(name, loop)

    async def wait_for_server(self, _deadline: float) -> None:
        await asyncio.sleep(1)

    async def send(self, method: Any, request: Any, deadline: float) -> Any:
        if self.error is not None:
            raise self.error
        request = decode(encode(request), method.request)
        response = await self._table[method].handler(request, Call(NOBODY, None))
        if self.is_silent:
            await asyncio.sleep(deadline - asyncio.get_running_loop().time())
            raise DeadlineError("no answer before the deadline")
        if self.loses_response:  # the pool repeats reads
            self.loses_response = False
            return await self.send(method, request, deadline)
        self.events += getattr(response, "events", None) or ()
        return decode(encode(response), method.response)

    async def _fetch(self, request: Any) -> Any:
        self.fetched.append(request)
        if self.is_silent:
            raise DeadlineError("no answer before the deadline")
        return await self.server.core.rpc(methods.HEALTH_SERVICE_NODES, request)


class Client(ClientInMemory):
    """The token `app` may read the services `web*`. One instance of `web` is on `n1`."""

    def __init__(self, scope: TaskScope, *, has_all_reads: bool = False) -> None:
        super().__init__(HttpInMemory(acls=True, has_all_reads=has_all_reads), scope)
        self.allow(nodes="")
        self.set_token()
        self.register("n1")

    def allow(self, *, nodes: str) -> None:
        rules = f'node_prefix "{nodes}" {{ policy = "read" }} service_prefix "web" {{ policy = "read" }}'
        policy = t.ACLPolicy(id=ID, name="app", rules=rules)
        self.server.apply(Type.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest([policy]))

    def set_token(self, **fields: Any) -> None:
        token = t.ACLToken(accessor_id=ID, secret_id="app", policies=[t.ACLLink(ID)], **fields)
        self.server.apply(Type.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([token]))

    def register(self, node: str, service: str = "web", port: int = 80, address: str = "") -> None:
        row = c.NodeService(id=service, service=service, port=port, address=address)
        request = c.RegisterRequest(node=node, address=f"10.0.0.{node[1:]}", service=row)
        self.server.apply(Type.REGISTER, request)

    async def read(self, **fields: Any) -> c.IndexedCheckServiceNodes:
        defaults = {"service_name": "web", "token": "app", "allow_stale": True}
        return await self.views.read(ServiceSpecificRequest(**(defaults | fields)))

    async def watch(self, **fields: Any) -> asyncio.Task[c.IndexedCheckServiceNodes]:
        task = asyncio.create_task(self.read(min_query_index=(await self.read()).index, **fields))
        await asyncio.sleep(3)
        assert not task.done()
        return task


def nodes(response: c.IndexedCheckServiceNodes) -> list[str]:
    return [row.node.node for row in response.nodes or ()]


async def running_client() -> AsyncIterator[Client]:
    """Yields a `Client` whose tasks must not crash. Test modules declare it as their fixture `client`."""
    async with TaskScope("test") as scope:
        yield Client(scope)
        assert not scope.restarts
