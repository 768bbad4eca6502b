"""The HTTP interface of a server on a state in memory. Leadership is set by hand."""

import asyncio
import json
import random
from types import SimpleNamespace
from typing import Any

from proconsul.agent.call_limit import CallLimit
from proconsul.app.server_core import ServerCore
from proconsul.domain.kv import types as kv
from proconsul.domain.log.messages import MessageType
from proconsul.enrolment.token_recovery.claims import TokenClaims
from proconsul.federation.sync.lists.endpoints import list_replication
from proconsul.interfaces.http.api import HandlerResult, HttpApi
from proconsul.interfaces.http.response_cache import BYTES_MAX, ResponseCache
from proconsul.interfaces.http.routes import build_api
from proconsul.mesh.ca.endpoints import certificate_authority
from proconsul.mesh.config_entries.endpoints import config_entries
from proconsul.mesh.intentions.endpoints import intentions
from proconsul.mesh.virtual_ips.endpoints import virtual_ips
from proconsul.net.http import Request, Response
from proconsul.peering.endpoints import peering
from proconsul.peering.tracker import StreamTracker
from proconsul.reads.tags import ConditionalReads
from proconsul.rpc.forward import ForwardConfig, Forwarder
from proconsul.rpc.limits import RequestLimits
from proconsul.rpc.methods import MACHINES_MISSING_TOKENS
from proconsul.rpc.table import Cost, Endpoint
from proconsul.runtime.scope import TaskScope
from proconsul.server.acl.endpoints import access_control
from proconsul.server.acl.source import resolver
from proconsul.server.queries.endpoints import prepared_queries
from proconsul.server.subsystem import Subsystem
from proconsul.settings.acl import AclSettings
from proconsul.settings.limits import Rates
from tests.support.configs import runtime_config
from tests.support.endpoint_support import ServerInMemory
from tests.support.gates import open_checks
from tests.support.http_requests import send_request

_LOOKUP_PORT = 1
_MISS = Response(500)


def read_request(path: str, token: str = "", port: int = 5) -> Request:
    request = Request("GET", path.encode(), ("127.0.0.1", port))
    request.headers = {b"x-consul-token": token.encode()}
    return request


class HttpInMemory:
    """`send_request` sends a read, and `lookup` returns only a hit.

    This is also the forwarder's `Forwarding`."""

    def __init__(
        self, *, acls: bool = False, bytes_max: int = BYTES_MAX, has_all_reads: bool = False
    ) -> None:
        settings = AclSettings(enabled=acls, default_policy="deny" if acls else "allow")
        self.context = ServerInMemory(acl=settings, connect_enabled=has_all_reads)
        self.now_ns = 1_700_000_000_000_000_000
        self.context.unix_ns = lambda: self.now_ns
        self.context.contact = self.contact
        tokens = self.tokens = resolver(self.context)
        if has_all_reads:
            self._add_other_subsystems()
        self.resolve_token = tokens.known
        self.resolve_token_later = tokens.resolve
        self.metrics = self.context.metrics
        self.is_leader = self.whole = True
        self.is_leaving = False
        self.age_ns = 0
        self.default_token = ""
        self.outages: Any = None
        self.request_limits = RequestLimits(self.metrics, lambda: self.is_leader, Rates())
        server: Any = self
        forwarder = self.forwarder = Forwarder(
            ForwardConfig("dc1", "dc1", 0.0, acls),
            server,
            self.context.table,
            self.metrics,
            random.Random(0),
            **open_checks(server, self.metrics, tokens.watches),
        )
        self.reader = ConditionalReads(
            forwarder,
            self.request_limits,
            self.context.consistent_read,
            TaskScope("server"),
            self.metrics,
        )
        core = self.core = ServerCore.__new__(ServerCore)  # without the server that it would make
        core.limit = CallLimit(self.metrics)
        core._request_limits = self.request_limits
        core.server = SimpleNamespace(  # type: ignore[assignment]
            try_call=forwarder.try_call, still_holds=forwarder.still_holds, call=forwarder.call,
            context=self.context,
        )  # fmt: skip
        agent: Any = SimpleNamespace(
            metrics=self.metrics, rpc=core.rpc, try_rpc=core.try_rpc,
            contact_if_unchanged=core.contact_if_unchanged, counts_calls=core.counts_calls,
            reader=self.reader,
            access=SimpleNamespace(has_been_valid=bool, accessor=str, is_secret=lambda _: False),
        )  # fmt: skip
        config = runtime_config(default_token=lambda: self.default_token, acl_enabled=acls)
        self.serve(build_api(agent, config), bytes_max)

    def serve(self, api: HttpApi, bytes_max: int = BYTES_MAX) -> None:
        """Puts an empty cache in front of `api`."""
        self.api = api
        self.evaluations = 0
        self.cache = ResponseCache(self._evaluate, api.agent, lambda: self.default_token, bytes_max)

    def _evaluate(self, request: Request) -> HandlerResult:
        if request.peer[1] == _LOOKUP_PORT:
            return _MISS
        self.evaluations += 1
        return self.api(request)

    def _add_other_subsystems(self) -> None:
        context = self.context
        claims = TokenClaims(context, asyncio.Lock())
        streams: Any = SimpleNamespace(tracker=StreamTracker(), run=None)
        context.serve(
            access_control(context, self.tokens),
            certificate_authority(context, None, self.tokens),
            config_entries(context),
            intentions(context),
            list_replication(context),
            prepared_queries(context, self.tokens, list),
            virtual_ips(context),
            peering(context, streams, context.raft),
            Subsystem([Endpoint(MACHINES_MISSING_TOKENS, Cost.POINT, claims.missing)]),
        )

    # -- what the forwarder asks

    def contact(self) -> tuple[bool, int]:
        return self.is_leader or self.age_ns < 5_000_000, 0 if self.is_leader else self.age_ns

    def is_whole(self) -> bool:
        return self.whole

    def heard_from_leader(self) -> bool:
        return True

    def leader(self) -> None:
        return None

    # -- writes and reads

    def apply(self, type_: MessageType, request: Any) -> None:
        """Commits a command, whether or not the state accepts it."""
        self.context.commit(type_, request)

    def put(self, key: str, value: bytes) -> None:
        entry = kv.DirEntry.of(key, value)
        self.apply(MessageType.KVS, kv.KVSRequest(op=kv.KV_SET, dir_ent=entry))

    def lookup(self, path: str, token: str = "") -> Response | None:
        """Returns the cached response if it can be validated without waiting."""
        result = self.cache(read_request(path, token, _LOOKUP_PORT))
        if isinstance(result, asyncio.Future) and not result.cancel():
            result = result.result()
        if asyncio.iscoroutine(result):
            result.close()
        return result if isinstance(result, Response) and result is not _MISS else None

    async def write(self, path: str, body: object, token: str = "") -> Response:
        """Sends a PUT with a JSON body."""
        return await send_request(
            self.api, "PUT", f"{path}?token={token}", json.dumps(body).encode()
        )

    async def send_request(self, path: str, token: str = "", *, is_stored: bool = True) -> Response:
        """Sends a read. Unless it `is_stored`, it bypasses the cache."""
        return await self.send(read_request(path, token), is_stored=is_stored)

    async def send(self, request: Request, *, is_stored: bool = True) -> Response:
        result = self.cache(request) if is_stored else self.api(request)
        while not isinstance(result, Response):
            result = await result
        return result
