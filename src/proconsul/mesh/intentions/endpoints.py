"""`Intention.*` (agent/consul/intention_endpoint.go).

A secondary that copies intentions sends writes to the primary.
"""

import uuid
from copy import replace

from msgspec import UNSET

from proconsul.acl.filtering import AclFilter, require
from proconsul.compat.releases import THIS_BUILD, Release
from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog.bounds import long_name
from proconsul.domain.error_decoder import decode_error
from proconsul.domain.errors import (
    IntentionNotFoundError,
    IntentionOperationError,
)
from proconsul.domain.federation.roles import ROLES
from proconsul.domain.kv.session import id_problem
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.call.access import CalledSide, Caller, Enforcer, Policy, decide
from proconsul.domain.mesh.call.personal_denials import with_personal_denials
from proconsul.domain.mesh.config_entries.kinds import (
    DATACENTER_GROUP,
    ServiceIntentionsConfigEntry,
)
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.added_names import hidden_in_intention
from proconsul.domain.mesh.intentions.entries import (
    has_later_matchers,
    source_id,
    without_datacenters,
)
from proconsul.domain.mesh.intentions.rivals import without_scopes
from proconsul.mesh.config_entries.destinations import change_source, delete_row, exclusively
from proconsul.mesh.config_entries.intentions import nameable_sides
from proconsul.mesh.config_entries.jwt_providers import claim_forwarding, providers_for
from proconsul.rpc import methods
from proconsul.rpc.filters import load_filter
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, Scanner, refuse
from proconsul.server.subsystem import Subsystem
from proconsul.server.writes.check_and_set import require_unchanged
from proconsul.state.watch import QueryResult
from proconsul.util.goquote import go_quote
from proconsul.util.steps import Steps

MATCHES_MAX = 200_000
"""The most intentions that a request for several names may return. Wildcards repeat for every name."""


class Intentions:
    """Reads and writes intentions, and answers which connections they allow."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._scanner = Scanner(context)

    async def apply(self, request: ixn.IntentionRequest, call: Call) -> str:
        given = request.intention or ixn.Intention()
        is_by_name = request.op == ixn.UPSERT or (
            request.op == ixn.DELETE and given.destination_name and not given.id
        )
        intention = ixn.with_only_sites(given) if is_by_name else ixn.without_later_fields(given)
        refuse(
            long_name(SourceName=intention.source_name, DestinationName=intention.destination_name)
        )
        if request.mutation:
            raise RequestError("Mutation field is internal only and must not be set via RPC")
        if is_by_name:
            await self._apply_by_name(request, ixn.completed(intention), call.authorizer)
            return ""
        return await self._apply_by_id(request, intention, call.authorizer)

    async def _apply_by_name(
        self, request: ixn.IntentionRequest, new: ixn.Intention, authorizer: Authorizer
    ) -> None:
        require(ixn.can_write(new, authorizer), "intention:write")
        if new.id:
            raise RequestError("ID must not be specified")
        intentions = self._context.store.intentions
        async with exclusively(self._context, new.destination_name):
            old = intentions.source_between(new) or intentions.row_between(new)
            names = (new.source_name, new.destination_name)
            if old and (old.source_name, old.destination_name) != names:
                old = None
            require_unchanged(old, request.cas)
            if request.op == ixn.UPSERT:
                await self._write(request, old, new)
            elif old:
                await self._delete(old)

    async def _apply_by_id(
        self, request: ixn.IntentionRequest, new: ixn.Intention, authorizer: Authorizer
    ) -> str:
        if request.op not in (ixn.CREATE, ixn.UPDATE, ixn.DELETE):
            raise IntentionOperationError(request.op)
        if request.op != ixn.DELETE:
            require(ixn.can_write(new, authorizer), "intention:write")
        if request.op == ixn.CREATE:
            if new.id:
                raise RequestError("ID must be empty when creating a new intention")
            async with exclusively(self._context, new.destination_name):
                return await self._write(request, None, ixn.completed(new))
        verb = "delete" if request.op == ixn.DELETE else "modify"
        old = self._existing(new.id, verb, authorizer)
        async with exclusively(self._context, old.destination_name):
            old = self._existing(new.id, verb, authorizer)  # it may have changed meanwhile
            require_unchanged(old, request.cas)
            if request.op == ixn.UPDATE:
                return await self._write(request, old, ixn.completed(new))
            await self._delete(old)
        return new.id

    def _existing(self, intention_id: str, verb: str, authorizer: Authorizer) -> ixn.Intention:
        """Returns the intention. Raises unless it exists and the caller may write it as it is now."""
        if problem := id_problem(intention_id, "failed intention lookup"):
            raise RequestError(f"Intention lookup failed: {problem}")
        existing = self._context.store.intentions.find(intention_id).value
        if existing is None:
            raise RequestError(f"Cannot {verb} non-existent intention: '{intention_id}'")
        require(ixn.can_write(existing, authorizer), "intention:write")
        return existing

    async def _delete(self, old: ixn.Intention) -> None:
        entry = self._context.store.intentions.entry(old.destination_name)
        if entry and entry.name == old.destination_name:
            await change_source(self._context, old, None)
        else:
            await delete_row(self._context, old)

    async def _write(
        self, request: ixn.IntentionRequest, old: ixn.Intention | None, new: ixn.Intention
    ) -> str:
        """Creates an intention or replaces `old`, and returns the ID. A destination keeps one form."""
        context = self._context
        intentions = context.store.intentions
        if not new.permissions:
            ixn.validate(new)
        if old:
            _refuse_other_destination(old, new)
        refuse(hidden_in_intention(new, old))
        needs_entry = intentions.is_migrated or new.permissions or new.names_site
        if needs_entry or intentions.entry(new.destination_name):
            return await self._write_source(old, new)
        if old:
            new.check_raw()
            new = replace(new, id=new.id or old.id).updated(context.unix_ns())
        else:
            new = replace(new, id=str(uuid.uuid4())).created(context.unix_ns())
        request = replace(request, op=ixn.UPDATE if old else ixn.CREATE, cas=UNSET)
        await context.apply(MessageType.INTENTION, replace(request, intention=ixn.with_hash(new)))
        return new.id

    async def _write_source(self, old: ixn.Intention | None, new: ixn.Intention) -> str:
        intentions = self._context.store.intentions
        if old is None or old.sides != new.sides:
            if old and old.id == source_id(old.source_name, old.destination_name):
                raise RequestError(
                    "the services of an intention in service-intentions cannot be changed: create another one"
                )
            _refuse_duplicate(intentions.source_between(new) or intentions.row_between(new))
        new = self._with_legacy_id(new, old)
        await change_source(self._context, old or new, new)
        return new.id or source_id(new.source_name, new.destination_name)

    def _with_legacy_id(self, new: ixn.Intention, old: ixn.Intention | None) -> ixn.Intention:
        """Returns the intention with the ID that its source stores, which may be "".

        Consul's leader accepts writes by ID only while all sources of the entry have one.
        """
        now_ns = self._context.unix_ns()
        if new.permissions or new.names_site:
            return replace(new, id="")
        entries = self._context.store.config_entries
        entry = entries.of_type(ServiceIntentionsConfigEntry, new.destination_name).value
        ids = {source.legacy_id for source in (entry and entry.sources) or ()}
        if old is not None:
            return replace(new.created(now_ns), id=old.id if old.id in ids else "")
        # Consul's secondaries stop at a source that was deleted and created again with another ID.
        stable = source_id(f"legacy/{new.source_name}", new.destination_name)
        unused = str(uuid.uuid4()) if stable in ids else stable
        return replace(new.created(now_ns), id="" if "" in ids else unused)

    async def get(self, request: m.IntentionQueryRequest, call: Call) -> ixn.IndexedIntentions:
        exact = None if request.intention_id else request.exact
        if not exact and (problem := id_problem(request.intention_id, "failed intention lookup")):
            # As in Consul, only some are an `InvalidUuidError`.
            raise decode_error(problem.reason, RequestError)
        intentions = self._context.store.intentions

        def query(acl: AclFilter) -> QueryResult[ixn.IndexedIntentions]:
            index, intention, watch = (
                intentions.find_exact(exact) if exact else intentions.find(request.intention_id)
            )
            if intention is None:
                raise IntentionNotFoundError
            require(ixn.can_read(intention, call.authorizer), "intention:read")
            return acl.result(index, ixn.IndexedIntentions(intentions=[intention]), watch)

        return await self._scanner.scan("Get", request, call, query)

    async def list(self, request: o.DCSpecificRequest, call: Call) -> ixn.IndexedIntentions:
        authorizer = call.authorizer
        wanted = await load_filter(request.filter, ixn.Intention)

        def query(acl: AclFilter) -> Steps[QueryResult[ixn.IndexedIntentions]]:
            index, found, watch = yield from self._context.store.intentions.all()
            # Consul 1.8 does not send `legacy`, and would take a peer's service for the local one.
            known = [row for row in found.all if request.legacy is not UNSET or not row.source_peer]
            if request.with_destinations:
                listed = QueryResult(index, known, watch)
                index, known, watch = self._context.groups.resolve(listed, keeps_scopes=True)
            elif request.with_datacenters:  # The reader may copy them to any datacenter.
                known = without_scopes(known)
            if not request.with_datacenters:
                known = without_datacenters(known, self._other_branches())
            shown = yield from acl.rows(
                known, lambda intention: ixn.can_read(intention, authorizer), "intention"
            )
            response = ixn.IndexedIntentions(intentions=(yield from wanted.select(shown)))
            if request.with_datacenters and (branches := self._context.membership.roles.branches):
                response = replace(response, branches=tuple(sorted(branches)))
                watch = watch.merged(self._context.store.metadata.watch(ROLES))
            # A server of Consul that forwards our secondary's request drops `stored_intentions` and adds
            # `legacy`. Consul's own replication of rows sends neither, and would stop at this origin.
            if request.legacy is not UNSET and self._context.store.intentions.is_migrated:
                response = replace(response, data_origin=ixn.ORIGIN_ENTRIES)
            return acl.result(index, response, watch)

        def stored(acl: AclFilter) -> Steps[QueryResult[ixn.IndexedIntentions]]:
            index, found, watch = self._context.store.intentions.stored()
            origin = ixn.ORIGIN_ENTRIES if self._context.store.intentions.is_migrated else UNSET
            rows = yield from acl.rows(found.rows, lambda row: ixn.can_read(row, authorizer))
            if request.legacy:
                response = ixn.IndexedIntentions(intentions=(yield from wanted.select(rows)))
                return acl.result(index, response, watch)
            entries = yield from acl.rows(found.entries, lambda entry: entry.can_read(authorizer))
            return acl.result(
                index,
                ixn.IndexedIntentions(intentions=rows, entries=entries, data_origin=origin),
                watch,
            )

        asked = stored if request.stored_intentions or request.legacy else query
        return await self._scanner.scan("List", request, call, asked)

    async def match(
        self, request: m.IntentionQueryRequest, call: Call
    ) -> ixn.IndexedIntentionMatches:
        match = request.match
        if match is None or match.type not in {ixn.MATCH_SOURCE, ixn.MATCH_DESTINATION}:
            raise RequestError("must specify a match type of source or destination")
        # The agents of today's Consul leave the namespace empty.
        entries = [
            replace(row, namespace=row.namespace or "default") for row in match.entries or ()
        ]
        for entry in entries:
            call.authorizer.require("intention:read", entry.name)
        knows_people = request.with_people or request.with_destinations
        needs_denials = match.type == ixn.MATCH_DESTINATION and not knows_people
        default_allows = self._context.config.acl.allows_calls_by_default
        is_consul = request.exact is None
        reader = self._context.replicas.callers.agent_at(call.source) if is_consul else THIS_BUILD

        def query(acl: AclFilter) -> Steps[QueryResult[ixn.IndexedIntentionMatches]]:
            store = self._context.store
            index, _, watch = store.intentions.version()
            groups_index = store.config_entries.get(DATACENTER_GROUP, "").index
            people_index, people, of_people = store.metadata.personal_identities()
            index = max(index, people_index)
            matches: list[list[ixn.Intention] | None] = []
            watches = [of_people]
            count = 0
            for entry in entries:
                if matches:
                    yield
                if count > MATCHES_MAX:
                    raise RequestError(
                        f"the names match more than {MATCHES_MAX} intentions: ask for fewer at once"
                    )
                stored = yield from store.intentions.matching(match.type, entry)
                _, matching, of_name = self._context.groups.resolve(
                    stored, keeps_scopes=bool(request.with_destinations)
                )
                if any(row.destination_group for row in stored.value):
                    index = max(index, groups_index)
                watches.append(of_name)
                if needs_denials:
                    matching = with_personal_denials(
                        matching, people, default_allows=default_allows
                    )
                if not request.with_datacenters:
                    matching = without_datacenters(matching, self._other_branches())
                if is_consul:
                    matching = [_for_consul(row, reader) for row in matching]
                elif not request.with_peers:
                    matching = [row for row in matching if not row.source_peer]
                matches.append(matching or None)
                count += len(matches[-1] or ())
            rows = (row for rows in matches for row in rows or ())
            _, providers, of_providers = yield from providers_for(store, rows, call.authorizer)
            response = ixn.IndexedIntentionMatches(
                matches=matches,
                jwt_providers=providers or UNSET,
                personal_identities=people or UNSET,
            )
            if (roles := store.metadata.find(ROLES)) and (roles.removals or roles.confined):
                index = max(index, store.metadata.row(ROLES.key()).modify_index)
                removed = tuple(sorted(roles.removed - {self._context.datacenter}))
                response = replace(response, removed_datacenters=removed)
                if request.with_datacenters and roles.branches:
                    response = replace(response, branches=tuple(sorted(roles.branches)))
            if request.with_destinations:
                response = replace(response, nameable_sides=nameable_sides(self._context))
            if request.with_peers:
                peers_index, peerings, of_peerings = store.peerings.all()
                index = max(index, peers_index)
                _, claims, of_claims = claim_forwarding(store, is_branch=self._context.is_branch)
                watch = watch.merged(of_peerings, of_claims)
                response = replace(response, has_peers=bool(peerings), claims=claims or UNSET)
            watch = watch.merged(*watches, of_providers, store.metadata.watch(ROLES))
            return acl.result(index, response, watch)

        return await self._scanner.scan(
            f"Match {reader.label}", request, call, query, until_changed=True
        )

    def _other_branches(self) -> frozenset[str]:
        return self._context.membership.roles.branches - {self._context.datacenter}

    async def check(
        self, request: m.IntentionQueryRequest, call: Call
    ) -> ixn.IntentionQueryCheckResponse:
        """Answers whether a service of this datacenter may connect. It needs to read the destination."""
        query = request.check
        if query is None:
            raise RequestError("Check must be specified on args")
        if query.source_type != ixn.SOURCE_CONSUL:
            raise RequestError(f"unsupported SourceType: {go_quote(query.source_type)}")
        to = query.destination_name
        call.authorizer.require("service:read", to)
        entry = m.IntentionMatchEntry(query.destination_namespace or "default", to)
        context = self._context
        matching = await run_steps(context.store.intentions.matching(ixn.MATCH_DESTINATION, entry))
        rows = context.groups.enforced_here(matching.value)
        is_ours = query.source_namespace in ("", ixn.DEFAULT_NAMESPACE)
        providers = (await run_steps(providers_for(context.store, rows, call.authorizer))).value
        policy = Policy(
            intentions=[row for row in rows if is_ours or row.source_namespace == ixn.WILDCARD],
            default_allows=context.config.acl.allows_calls_by_default,
            branches=(context.datacenter,) if context.is_branch else (),
            removed_datacenters=(),
            personal_identities=context.store.metadata.personal_identities().value,
            jwt_providers={provider.name for provider in providers},
        )
        caller = Caller(query.source_name, context.datacenter, peer="")
        decision = decide(caller, CalledSide(to, context.datacenter, Enforcer.ENVOY_HTTP), policy)
        access = decision.access.value if request.with_access else UNSET
        return ixn.IntentionQueryCheckResponse(decision.allows_connection, access)


def _for_consul(intention: ixn.Intention, reader: Release) -> ixn.Intention:
    """Drops permissions that Consul's proxies would misread. The action `deny` remains."""
    is_misread = intention.permissions and has_later_matchers(intention.permissions, reader)
    return replace(intention, permissions=UNSET) if is_misread else intention


def _refuse_other_destination(old: ixn.Intention, new: ixn.Intention) -> None:
    if old.destination_name != new.destination_name:
        raise RequestError(
            "Cannot modify Destination partition/namespace/name for an intention once it exists."
        )


def _refuse_duplicate(other: ixn.Intention | None) -> None:
    if other is not None:
        raise RequestError(f"duplicate intention found: {other.summary}")


def write_datacenter(context: ServerContext) -> str:
    """Returns the primary if this datacenter copies its intentions; "" if they are written here."""
    identity = context.config.identity
    if context.config.connect.enabled and not identity.is_primary:
        return identity.primary_datacenter
    return ""


def intentions(context: ServerContext) -> Subsystem:
    """All of `Intention`. The leader of a secondary copies the primary's intentions, and writes go there."""
    endpoints = Intentions(context)

    def to_primary(request: ixn.IntentionRequest) -> ixn.IntentionRequest:
        if context.membership.roles.is_branch(request.datacenter):
            return replace(request, datacenter=context.config.identity.primary_datacenter)
        return replace(request, datacenter=write_datacenter(context) or request.datacenter)

    return Subsystem(
        [
            Endpoint(methods.INTENTION_APPLY, Cost.WRITE, endpoints.apply, prepare=to_primary),
            Endpoint(methods.INTENTION_GET, Cost.ROWS, endpoints.get, token_last=True),
            Endpoint(methods.INTENTION_LIST, Cost.ROWS, endpoints.list),
            Endpoint(methods.INTENTION_MATCH, Cost.ROWS, endpoints.match),
            Endpoint(methods.INTENTION_CHECK, Cost.ROWS, endpoints.check),
        ],
    )
