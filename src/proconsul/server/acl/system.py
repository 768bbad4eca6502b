"""What the endpoints and the leader routines for ACLs share on one server.

Which datacenter answers depends on the request (agent/consul/acl_endpoint.go). Policies, roles and global
tokens are written in the primary. Local tokens are written where they are used, which needs token
replication there. The endpoints call `to_primary` and its neighbours in `prepare`, that is, before a
request is forwarded.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec import structs

from proconsul.acl.resolver import SHORT_RULES_CHARS, TokenResolver
from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.rules import RulesError, Syntax
from proconsul.domain.base import GoStruct
from proconsul.domain.errors import AclDisabledError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.options import QueryMeta, QueryOptions
from proconsul.rpc.table import Method
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.workers import compute
from proconsul.server.acl.other_sites import OtherSites
from proconsul.server.acl.validator_cache import ValidatorCache
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, scan
from proconsul.state.watch import QueryResult
from proconsul.util.goquote import go_quote
from proconsul.util.refusal import Refusal
from proconsul.util.steps import Steps, map_rows

log = logging.getLogger("proconsul.acl")

TOKEN_LIFE_NS_MIN = 60 * 10**9
TOKEN_LIFE_NS_MAX = 2**63  # the longest duration of Go, about 292 years


class AclSystem:
    """The ACLs of one server."""

    def __init__(
        self, context: ServerContext, resolver: TokenResolver, sites: OtherSites | None = None
    ) -> None:
        self.context = context
        self.sites = sites or OtherSites()
        self.resolver = resolver
        self.settings = context.config.acl
        self.rows = context.store.acl
        self.validators = ValidatorCache(context)

    @property
    def is_primary(self) -> bool:
        return self.context.config.identity.is_primary

    @property
    def primary_datacenter(self) -> str:
        return self.context.config.identity.primary_datacenter

    @property
    def keeps_tokens(self) -> bool:
        """Whether this datacenter has tokens: the primary, and others with token replication."""
        return self.is_primary or (
            self.settings.enable_token_replication and bool(self.context.config.replication_token())
        )

    def token_name_refusal(self) -> Refusal | None:
        """Returns why no token with a name can be written here at present, or None."""
        needs = Capability.TOKEN_NAMES
        consequence = "cannot store the names of tokens"
        if self.is_primary:
            return self.context.replicas.refusal_anywhere(needs, consequence)
        return self.context.raft_servers().refusal(needs, consequence)

    # -- where requests are answered -------------------------------------------------------

    def check[Request: GoStruct](self, request: Request) -> Request:
        """Returns the request as it is. Raises `AclDisabledError` if ACLs are off."""
        if not self.settings.enabled:
            raise AclDisabledError
        return request

    def to_primary[Request: GoStruct](self, request: Request) -> Request:
        """For what only the primary writes."""
        self.check(request)
        return request if self.is_primary else self.moved(request)

    def to_tokens[Request: GoStruct](self, request: Request) -> Request:
        """For reads of tokens. Agents do not know whether their datacenter has any."""
        self.check(request)
        return request if self.keeps_tokens else self.moved(request)

    def to_logins[Request: GoStruct](self, request: Request) -> Request:
        """For auth methods, which need tokens of this datacenter. Raises `RequestError`."""
        self.check(request)
        if not self.keeps_tokens:
            raise RequestError("Token replication is required for auth methods to function")
        return request

    def moved[Request: GoStruct](self, request: Request) -> Request:
        """The same request for the primary."""
        return structs.replace(request, **{"datacenter": self.primary_datacenter})

    async def call_primary[Request: GoStruct, ResponseT](
        self, method: Method[Request, ResponseT], request: Request
    ) -> ResponseT:
        """The primary's response to a request that turned out to be its business."""
        return await self.context.call_datacenter(
            method, self.primary_datacenter, self.moved(request)
        )

    # -- reads -----------------------------------------------------------------------------

    async def listed[T, M: QueryMeta](
        self,
        request: QueryOptions,
        rows: Callable[[], Steps[QueryResult[list[T]]]],
        build: Callable[[list[Any]], M],
        shown: Callable[[T], Any] = lambda row: row,
    ) -> M:
        """Answers with many rows, in steps. `shown` converts a row, and returns None to leave it out.

        Callers do not share the evaluation, because tokens expire without a commit.
        """

        def query() -> Steps[QueryResult[M]]:
            index, found, watch = yield from rows()
            return QueryResult(
                index, build(list(filter(None, (yield from map_rows(found, shown))))), watch
            )

        return await scan(self.context, request, lambda: run_steps(query()))

    # -- writes ----------------------------------------------------------------------------

    async def write(self, type_: MessageType, command: GoStruct, noun: str, row_id: str) -> Any:
        """Commit a change of one `token` (given by its secret), `policy` or `role`.

        Whatever the outcome is, no request is authorized by the former row afterwards.
        """
        try:
            return await self.context.apply(type_, command)
        finally:
            self.resolver.forget(noun, row_id)

    async def check_rules(self, owner: str, rules: str, syntax: Syntax, stored: str) -> None:
        """Raises `RequestError` for invalid rules. Logs unknown keys with the name of their `owner`.

        Garbled rules pass only if they are the `stored` ones, so that other fields can still be changed.
        """
        try:
            parse = partial(self.resolver.parse, rules, syntax)
            parsed = parse() if len(rules) <= SHORT_RULES_CHARS else await compute(parse)
        except RulesError as error:
            raise RequestError(str(error)) from error
        if parsed.repeated:
            raise RequestError(
                f"Failed to parse ACL rules: The argument {go_quote(parsed.repeated)} was already set. "
                "Each argument can only be defined once"
            )
        if parsed.garbled and rules != stored:
            raise RequestError(f"Failed to parse ACL rules: {parsed.warning}")
        if parsed.warning:
            log.warning("%s: name=%s", parsed.warning, owner)
