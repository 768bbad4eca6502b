"""Inspects all servers of the federation, and decides whether a datacenter can be promoted."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from copy import replace
from datetime import UTC, datetime
from typing import Any, NamedTuple

from proconsul.cluster.role_hints import FETCH_S
from proconsul.cluster.server_members import server_of
from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.enforce import ACLAuthorizationRequest, RemoteACLAuthorizationRequest
from proconsul.domain.catalog.kubernetes import NAMESPACE_TAG
from proconsul.domain.diagnosis.causes.routes import TOKEN_RULES
from proconsul.domain.diagnosis.replication_errors import diagnose_replication
from proconsul.domain.enrolment.agent_ca import AGENT_CA
from proconsul.domain.errors import AccessDeniedError
from proconsul.domain.federation.promotion import (
    MANUAL_PROCEDURE,
    PromoteRequest,
    PromotionPlan,
    ServerFacts,
)
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.token_ledger import token_hash
from proconsul.domain.mesh.config_entries.shared_keys import SharedKeysConfigEntry
from proconsul.federation.primary.exchange import RoleExchange
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.rpc import methods
from proconsul.rpc.caller import with_options
from proconsul.rpc.dialer import Destination
from proconsul.rpc.table import Call, Method
from proconsul.runtime.scope import gather_in_order, run_concurrently
from proconsul.server.context import ServerContext
from proconsul.server.kv import moved_locks
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.replication.permissions import require_read_all
from proconsul.server.replication.replicator import Replicator
from proconsul.server.routes import ServerRoutes
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.errors import ProconsulError, RemoteError
from proconsul.util.goquote import go_quote
from proconsul.util.printable import plain_name

NAMES_MAX = 8
UNVERIFIED_S = 6.0
"""How long a plan waits for a server of Consul that has just joined to confirm that it exists."""
UNVERIFIED_POLL_S = 0.1


class Planner:
    """Runs on the primary's leader, or on the target's for a forced promotion. `facts` runs everywhere."""

    def __init__(
        self,
        context: ServerContext,
        gossip: ServerGossip,
        routes: ServerRoutes,
        exchange: RoleExchange,
        replicators: Mapping[str, Replicator],
    ) -> None:
        self._context = context
        self._gossip = gossip
        self._routes = routes
        self._exchange = exchange
        self._replicators = replicators
        self._identity = context.config.identity

    async def facts(self, request: PromoteRequest, call: Call) -> ServerFacts:
        """`Federation.Inspect`."""
        call.authorizer.require("operator:read")
        config = self._context.config
        will_copy = config.acl.enabled and request.target != self._identity.datacenter
        statuses = (loop.status for loop in self._replicators.values() if loop.status.running)
        agent_ca = self._context.store.metadata.get(AGENT_CA).value
        agents = self._gossip.verified_lan.members()
        if (
            config.agent_ca.enabled
        ):  # Consul cannot enrol, so such a client would be an invented one
            agents = list(filter(server_of, agents))
        fault = await _try_token(self._context, request.target) if will_copy else None
        return ServerFacts(
            primary=self._identity.primary_datacenter,
            acls=config.acl.enabled,
            connect=config.connect.enabled,
            token_replication=config.acl.enable_token_replication,
            token_problem=fault.reason if fault else "",
            consul_agents=tuple(consul_agents(agents)[:NAMES_MAX]),
            replicated=self.replicated(),
            replication_problem=next(
                (status.last_error for status in statuses if status.last_error), ""
            ),
            can_store=self._context.raft_servers().has(Capability.RECORDS),
            can_sign=bool(agent_ca and agent_ca.signers),
            is_token_untested=fault is not None and fault.is_untested,
            shared_prefixes=tuple(self._context.store.tables.shared_prefixes),
            replication_token_hash=token_hash(config.replication_token()),
            sends_alerts=config.alerts.is_enabled,
        )

    async def replication_tokens(self, token: str) -> set[str]:
        """Returns the hashes of the replication tokens of all servers that respond."""
        request = PromoteRequest(token=token, target=self._identity.datacenter)
        responses = (await self._inspect_all(request)).values()
        return {row.replication_token_hash for row in responses if isinstance(row, ServerFacts)}

    def replicated(self) -> tuple[tuple[str, int], ...]:
        """Returns the primary's index up to which this leader has copied each kind."""
        statuses = ((kind, loop.status) for kind, loop in self._replicators.items())
        return tuple(
            (kind, s.committed_index) for kind, s in statuses if s.running and s.last_success
        )

    async def plan(self, request: PromoteRequest) -> PromotionPlan:
        """Returns what the promotion would do. It changes nothing, but learns of other promotions."""
        roles = self._context.membership.refresh().roles
        if request.target in roles.branches:
            refusal = f"{request.target} is a branch, which is never promoted: name a full member"
            primary = self._identity.primary_datacenter
            return PromotionPlan(primary, request.target, refusals=(refusal,))
        await self._wait_for_unverified()
        servers = self._gossip.servers().values()
        members = [row.member for row in servers if row.meta.datacenter not in roles.removed]
        responses = await self._inspect_all(request)
        latest = self._context.membership.roles.latest
        primary = self._identity.primary_datacenter
        if primary == request.target and (latest.primary == primary or not request.force):
            return PromotionPlan(primary, primary)
        findings = dict(self._findings(request, members, responses))
        if not any(member.tags.get("dc") == request.target for member in members):
            findings.clear()  # a mistyped name would otherwise be blamed on the replication tokens
        findings.update(self._availability(request, members, responses))
        findings.update(_unverified_consul(self._gossip.unverified_servers()))
        findings.update(_declarations(roles, request))
        findings.update(self._suspensions(request.target, responses))
        findings.update(self._moved_locks(request, members))
        findings.update(_lost_alerts(request.target, responses))
        return PromotionPlan(
            primary=primary,
            target=request.target,
            epoch=latest.epoch + 1,
            refusals=tuple(text for text, refuses in findings.items() if refuses),
            warnings=tuple(text for text, refuses in findings.items() if not refuses),
            may_be_missing=tuple(self._may_be_missing(responses))
            if request.force and primary != request.target
            else (),
        )

    async def _wait_for_unverified(self) -> None:
        """Waits up to `UNVERIFIED_S` for servers of Consul that only gossip reports.

        Only a verified server is a reason to refuse. The wait is limited because gossip can be forged.
        """
        for _ in range(round(UNVERIFIED_S / UNVERIFIED_POLL_S)):
            hints = self._gossip.unverified_servers()
            if not consul_agents(hint for hint in hints if hint.status is MemberStatus.ALIVE):
                return
            await asyncio.sleep(UNVERIFIED_POLL_S)

    async def _inspect_all(
        self, request: PromoteRequest
    ) -> dict[Destination, ServerFacts | RemoteError | None]:
        removed = self._context.membership.roles.removed
        alive = [
            server.meta.destination
            for server in self._gossip.servers().values()
            if server.is_alive
            and server.meta.has(Capability.ROLE_EXCHANGE)
            and server.meta.datacenter not in removed
        ]
        results = await run_concurrently("inspect", (self._inspect(to, request) for to in alive))
        return dict(zip(alive, results, strict=True))

    async def _inspect(
        self, to: Destination, request: PromoteRequest
    ) -> ServerFacts | RemoteError | None:
        """Returns a server's facts, the error with which it responded, or None if it did not."""
        if to.datacenter != self._identity.datacenter and self._routes.is_local_token(
            request.token
        ):
            request = replace(request, token="")
        try:
            await self._exchange.fetch(to)
            return await self._exchange.call(to, methods.FEDERATION_INSPECT, request)
        except RemoteError as error:
            return error
        except ProconsulError, TimeoutError:
            return None

    def _findings(
        self,
        request: PromoteRequest,
        members: list[Member],
        responses: Mapping[Destination, ServerFacts | RemoteError | None],
    ) -> Iterator[tuple[str, bool]]:
        """Yields each finding about the software and settings, and whether it is a reason to refuse."""
        target = request.target
        primary = self._identity.primary_datacenter
        consul = consul_agents(members)
        for server, facts in responses.items():
            name = f"{server.node}.{server.datacenter}"
            is_party = server.datacenter == target or (
                server.datacenter == primary and not request.force
            )
            if isinstance(facts, ServerFacts):
                consul += facts.consul_agents
                yield from (
                    (f"{name} {text}", is_party) for text in self._problems(request, server, facts)
                )
            elif facts is not None:
                yield f"{name} cannot be inspected ({facts}): {_inspection_remedy(facts)}", is_party
        for name in sorted(
            {row.tags.get("dc", "") for row in members if NAMESPACE_TAG in row.tags}
        ):
            yield (
                f"{name} runs on Kubernetes, where new gateways and injectors can log in only after a"
                " `helm upgrade` with the values from docs/how-to/kubernetes.md",
                False,
            )
        if consul:
            names = ", ".join(sorted(set(consul))[:NAMES_MAX])
            yield (
                f"HashiCorp Consul cannot follow a promotion, and runs on {names}: {MANUAL_PROCEDURE}",
                True,
            )

    def _availability(
        self,
        request: PromoteRequest,
        members: list[Member],
        responses: Mapping[Destination, ServerFacts | RemoteError | None],
    ) -> Iterator[tuple[str, bool]]:
        """Yields the findings about servers and datacenters that are absent or not ready."""
        target = request.target
        primary = self._identity.primary_datacenter
        responding = {server.datacenter for server, facts in responses.items() if facts is not None}
        inspected = {
            (to.datacenter, to.node) for to, facts in responses.items() if facts is not None
        }
        for meta in filter(None, map(server_of, members)):
            if meta.datacenter in responding and (meta.datacenter, meta.node) not in inspected:
                name = f"{meta.node}.{meta.datacenter}"
                yield f"{name} does not respond, so its settings were not checked", False
        known = {primary, *(member.tags.get("dc", "") for member in members)}
        known |= {state.datacenter for state in self._context.store.federation.all().value}
        roles = self._context.membership.roles
        for name in sorted(known - responding - {target} - roles.removed - roles.branches):
            yield f"{name} does not respond. It will follow {target} when it is back", False
        topology = roles.topology
        if spokes := topology.cut_off(set(topology.relays) - responding):
            lost = known - {target, *topology.relays} if target in spokes else spokes
            yield (
                "no relay responds, which cuts"
                f" {', '.join(sorted(lost)) or 'new datacenters'} off from {target}:"
                f" afterwards, open the links to {target}, and run `proconsul federation relays {target}`",
                False,
            )
        elif target in topology.spokes:
            relays = ", ".join(topology.relays)
            yield (
                f"{target} is a spoke, so the loss of {relays} would cut all others off from the primary",
                False,
            )
        if target not in responding:
            names = ", ".join(sorted(responding))
            yield (
                f"no server of {target!r} responds, or it was removed: see `proconsul federation status`,"
                f" or choose one of {names}",
                True,
            )
        if not request.force and not self._identity.is_primary:
            yield f"{primary} was promoted meanwhile: check `federation status`", True
        if request.force and primary != target:
            if primary in responding:
                yield (
                    f"servers of {primary} still respond. Without -force, nothing would be lost",
                    False,
                )
            if self._lacks_first_copy():
                yield (
                    f"{target} never copied the ACLs or the CA of {primary}: promote another datacenter",
                    True,
                )

    def _suspensions(
        self, target: str, responses: Mapping[Destination, ServerFacts | RemoteError | None]
    ) -> Iterator[tuple[str, bool]]:
        """Yields a warning for each shared prefix of which the target has no complete copy."""
        copied = [
            facts.shared_prefixes
            for server, facts in responses.items()
            if server.datacenter == target and isinstance(facts, ServerFacts)
        ]
        for entry in self._context.store.config_entries.all_of_type(SharedKeysConfigEntry).value:
            if copied and not any(entry.prefix in prefixes for prefixes in copied):
                yield (
                    f"{target} has no complete copy of the keys under {go_quote(entry.prefix)}, so sharing"
                    f" them will be suspended. Add {target} to {entry.kind}/{entry.name} first",
                    False,
                )

    def _moved_locks(
        self, request: PromoteRequest, members: list[Member]
    ) -> Iterator[tuple[str, bool]]:
        """Yields what becomes of the locks on shared keys. Only the primary knows whether any is held."""
        entries = self._context.store.config_entries.all_of_type(SharedKeysConfigEntry).value
        if not entries:
            return
        target = request.target
        primary = self._identity.primary_datacenter
        parties = {target} if request.force else {primary, target}
        older = sorted(
            f"{meta.node}.{meta.datacenter}"
            for member in members
            if member.status is not MemberStatus.LEFT
            and (meta := server_of(member))
            and meta.datacenter in parties
            and not meta.has(Capability.MOVED_LOCKS)
        )
        if older:
            yield (
                f"a lock on a shared key can get a second holder in {target} before the first has stopped:"
                f" stop the holders, or upgrade {', '.join(older[:NAMES_MAX])}",
                not request.force and bool(moved_locks.holders(self._context)),
            )
        else:
            yield (
                f"the locks on shared keys are released, and {target} refuses new ones for"
                f" {moved_locks.DELAY_S:g} s",
                False,
            )
        if request.force and primary != target:
            yield (
                f"{primary} keeps its locks on shared keys until it learns of the promotion. Stop the"
                " holders that can still reach its servers, or stop those servers",
                False,
            )

    def _lacks_first_copy(self) -> bool:
        config = self._context.config
        store = self._context.store
        lacks_acls = config.acl.enabled and not store.acl.token_by_secret(ANONYMOUS_SECRET).value
        return lacks_acls or (config.connect.enabled and not store.connect.active_root().value)

    def _problems(
        self, request: PromoteRequest, server: Destination, facts: ServerFacts
    ) -> Iterator[str]:
        config = self._context.config
        primary = self._identity.primary_datacenter
        target = request.target
        if facts.primary != primary and not request.force:
            yield f"has {facts.primary} as its primary, not {primary}: correct its primary_datacenter"
        if (facts.acls, facts.connect) != (config.acl.enabled, config.connect.enabled):
            yield f"needs the acl.enabled and connect.enabled of the leader of {self._context.datacenter}"
        if (
            facts.acls
            and not facts.token_replication
            and server.datacenter in (primary, target)
            and primary != target
        ):
            yield "would lose tokens: set acl.enable_token_replication = true there, and restart it"
        if not facts.can_store and not facts.consul_agents:
            yield "has a Raft peer that gossip does not know: start it, or use `operator raft remove-peer`"
        if config.agent_ca.enabled and server.datacenter == target and not facts.can_sign:
            yield "has no key of the agents' CA: check `proconsul tls ca status`, or promote another one"
        if problem := facts.token_problem:
            remedy = (
                f"restore its connection to the leader of {target}, as `proconsul federation status` says"
                if facts.is_token_untested
                else f"set acl.tokens.replication there to a global token with {TOKEN_RULES} in all"
                " datacenters, and run `proconsul reload`"
            )
            yield f"could not copy from {target} ({problem}): {remedy}"
        if (problem := facts.replication_problem) and not request.force:
            yield f"is not in sync ({problem}): {diagnose_replication(problem).advice}"

    def _may_be_missing(
        self, responses: Mapping[Destination, ServerFacts | RemoteError | None]
    ) -> Iterator[str]:
        for kind, loop in sorted(self._replicators.items()):
            status = loop.status
            if not status.last_success:
                yield f"{kind}: unknown, since this leader has never completed a comparison with the primary"
                continue
            time = datetime.fromtimestamp(status.last_success, UTC)
            text = f"{kind}: changes after {time:%Y-%m-%d %H:%M:%S} UTC (index {status.committed_index})"
            ahead = sorted(
                server.datacenter
                for server, facts in responses.items()
                if isinstance(facts, ServerFacts)
                and dict(facts.replicated).get(kind, 0) > status.committed_index
            )
            yield f"{text}; a later index was copied by {', '.join(ahead)}" if ahead else text


def _lost_alerts(
    target: str, responses: Mapping[Destination, ServerFacts | RemoteError | None]
) -> Iterator[tuple[str, bool]]:
    """Yields a warning if any server has receivers of alerts, and one of the target's has none."""
    sends = {to: row.sends_alerts for to, row in responses.items() if isinstance(row, ServerFacts)}
    quiet = sorted(to.node for to in sends if to.datacenter == target and not sends[to])
    if quiet and any(sends.values()):
        yield (
            f"alerts will stop, because {target} has no receivers on {', '.join(quiet)}:"
            " copy the file with the settings for alerts there, and reload",
            False,
        )


def _declarations(roles: Roles, request: PromoteRequest) -> Iterator[tuple[str, bool]]:
    """Yields what makes the target a poor primary. Only a primary can undo that, so -force goes on."""
    target = request.target
    declared = {"outbound-only": roles.outbound_only, "often-offline": roles.often_offline}
    for flag, names in declared.items():
        if target in names:
            yield (
                f"{target} is declared {flag}, but others have to reach the primary: make it reachable,"
                f" and run `proconsul federation site -{flag}=false {target}`",
                not request.force,
            )


def _unverified_consul(hints: list[Member]) -> Iterator[tuple[str, bool]]:
    """Yields a warning. A refusal would let anybody with the gossip key prevent a promotion."""
    if names := ", ".join(sorted(set(map(plain_name, consul_agents(hints))))[:NAMES_MAX]):
        yield (
            f"gossip reports HashiCorp Consul on {names}, but no response has confirmed that. Consul"
            f" cannot follow a promotion. If the report is true, {MANUAL_PROCEDURE}",
            False,
        )


def consul_agents(members: Iterable[Member]) -> list[str]:
    """Returns `node.datacenter` for the members that run Consul. Failed ones count, as they may return."""
    return [
        member.name.removesuffix(suffix := f".{member.tags.get('dc', '')}") + suffix
        for member in members
        if "proconsul" not in member.tags and member.status is not MemberStatus.LEFT
    ]


def _inspection_remedy(error: RemoteError) -> str:
    if isinstance(error, AccessDeniedError):
        return "use a global token. If this is one, wait until that server has caught up"
    return "see `proconsul federation status`"


class _TokenFault(NamedTuple):
    reason: str
    is_untested: bool = False
    """True if the call has failed for another reason than the token."""


async def _try_token(context: ServerContext, target: str) -> _TokenFault | None:
    """Tries the replication token in the target, since its policies may be for one datacenter only."""
    if not (token := context.config.replication_token()):
        return _TokenFault("it has no replication token")

    async def read[RequestT, ResponseT](
        method: Method[RequestT, ResponseT], request: RequestT
    ) -> ResponseT:
        return await context.call(method, with_options(request, datacenter=target))

    needed = [ACLAuthorizationRequest(resource, "", "write") for resource in ("acl", "operator")]
    calls: list[Any] = [
        read(methods.ACL_AUTHORIZE, RemoteACLAuthorizationRequest(token=token, requests=needed)),
        require_read_all(read, target, token, "service"),
        require_read_all(read, target, token, "intention"),
    ]
    try:
        async with asyncio.timeout(FETCH_S - 1):
            granted = (await gather_in_order(*calls))[0]
    except (ProconsulError, TimeoutError) as error:
        return _TokenFault(
            str(error) or "deadline exceeded", is_untested=not isinstance(error, AccessDeniedError)
        )
    missing = [f"its token lacks {row.resource}:write" for row in granted if not row.allow]
    return _TokenFault(", ".join(missing)) if missing else None
