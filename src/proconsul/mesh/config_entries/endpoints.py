"""`ConfigEntry.*` (agent/consul/config_endpoint.go).

Writes go to the primary datacenter. The other datacenters copy its entries, except for `LOCAL_KINDS`.
"""

from contextlib import AbstractAsyncContextManager, nullcontext
from copy import replace
from functools import partial

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import encode
from proconsul.domain.catalog.bounds import excess_in_entry
from proconsul.domain.errors import UnknownKindError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries import messages as ce
from proconsul.domain.mesh.config_entries.acme_certificate import ACME_CERTIFICATE
from proconsul.domain.mesh.config_entries.content import content
from proconsul.domain.mesh.config_entries.forms import make
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.opaque import to_delete
from proconsul.mesh.config_entries import route_conflicts
from proconsul.mesh.config_entries.acme import delete_issued
from proconsul.mesh.config_entries.admission import (
    check_among_others,
    check_chain_sizes,
    check_derived_rows,
    check_ingress_policy,
    require_known_fields,
    require_listener_support,
    require_spellings,
    require_visible_names,
    require_write,
)
from proconsul.mesh.config_entries.bootstrap import bootstrap_config_entries
from proconsul.mesh.config_entries.destinations import (
    exclusively,
    has_rows,
    replace_policy,
    with_kept_ids,
)
from proconsul.mesh.config_entries.devices import check_device_names
from proconsul.mesh.config_entries.directories import Directories
from proconsul.mesh.config_entries.discovery_chain import DiscoveryChain
from proconsul.mesh.config_entries.extensions import (
    check_extensions,
    may_lose_extensions,
)
from proconsul.mesh.config_entries.holding import require_holding
from proconsul.mesh.config_entries.intentions import (
    check_fit,
    commit_entry,
    require_datacenter_support,
    require_kind,
    validate_entry,
)
from proconsul.mesh.config_entries.reads import ConfigEntryReads
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import FairSemaphore, run_steps
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.server.device_removals import follow_entry
from proconsul.server.kv.shares import changing_shares
from proconsul.server.reads import RequestError, refuse
from proconsul.server.subsystem import Subsystem
from proconsul.util import unsupported

_COSTLY_TO_VALIDATE = (c.ServiceIntentionsConfigEntry, c.ServiceResolverConfigEntry, c.EdgeEntry)


class ConfigEntries:
    """Writes the config entries of this datacenter."""

    def __init__(self, context: ServerContext, changing_chain: FairSemaphore) -> None:
        self._context = context
        self._changing_chain = changing_chain

    async def apply(self, request: ce.ConfigEntryRequest, call: Call) -> bool:
        """Returns True if the entry is stored. Even an unchanged one declares its devices again."""
        is_stored = await self._write(request, call)
        if is_stored and request.entry.KIND == c.DEVICES:
            await follow_entry(self._context, request.entry.name, is_written=True)
        return is_stored

    async def _write(self, request: ce.ConfigEntryRequest, call: Call) -> bool:
        context = self._context
        given = request.entry
        refuse(excess_in_entry(given))
        entry = given.normalize()
        op = request.op if request.op == c.UPSERT_CAS else c.UPSERT
        request = self._replacing(replace(request, op=op, entry=entry))
        if isinstance(entry, _COSTLY_TO_VALIDATE):
            # This precedes the work of parsing patterns, filters and keys.
            require_write(context.store, entry, call.authorizer)
            require_visible_names(context.store, entry)
        await validate_entry(entry)
        require_write(context.store, entry, call.authorizer)
        await check_extensions(context, entry)
        require_spellings(context.store, entry, call.authorizer)
        check_fit(context.store, entry)
        require_datacenter_support(context, entry)
        require_listener_support(context, entry)
        check_ingress_policy(context.store, entry)
        check_derived_rows(context.store, entry)
        if self._is_stored(self.refuse_unreadable(request)):
            await context.consistent_read()  # a deposed leader must not confirm a write
            if self._is_stored(request):
                return True
        async with self._alone(entry), context.groups.changing([entry]):
            await run_steps(check_chain_sizes(context.store, entry))
            await require_holding(context, {entry_key(entry.kind, entry.name): entry})
            if entry.kind in route_conflicts.KINDS:
                key = entry_key(entry.kind, entry.name)
                stored = dict(context.store.tables.config_entries)
                await compute(
                    route_conflicts.check_route_conflicts, stored, stored | {key: entry}, key
                )
            if entry.kind in (ACME_CERTIFICATE, c.MESH):
                await context.settled(MessageType.SERVICE_INTENTIONS, request)
                request = self._replacing(replace(request, entry=entry))
            elif isinstance(given, c.ServiceIntentionsConfigEntry):
                request = replace(request, entry=with_kept_ids(context, given))
            elif may_lose_extensions(entry, call.authorizer):
                await context.settled(MessageType.CONFIG_ENTRY, request)
            # The stored entry may have changed meanwhile.
            require_write(context.store, entry, call.authorizer)
            check_among_others(context.store, entry)
            check_device_names(context, entry)
            context.groups.check_entries({entry_key(entry.kind, entry.name): entry})
            return await self._commit(self.refuse_unreadable(request))

    async def _commit(self, request: ce.ConfigEntryRequest) -> bool:
        """Returns True if an entry was written. The FSM's check-and-set ignores rows, so it runs here."""
        context = self._context
        entry = request.entry
        if not has_rows(context, entry):
            return await commit_entry(context, request) is True
        if request.op == c.UPSERT_CAS:
            whole = context.store.config_entries.find(entry.kind, entry.name)
            if entry.modify_index != (whole.modify_index if whole else 0):
                return False
            request = replace(request, op=c.UPSERT)
        await replace_policy(context, request)
        return request.op == c.UPSERT

    def _replacing(self, request: ce.ConfigEntryRequest) -> ce.ConfigEntryRequest:
        stored = self._context.store.config_entries.find(request.entry.kind, request.entry.name)
        return replace(request, entry=request.entry.replacing(stored))

    def _is_stored(self, request: ce.ConfigEntryRequest) -> bool:
        """Returns True if the write would succeed, and change nothing but the entry's index."""
        entry = request.entry
        t = self._context.store.tables
        stored = t.config_entries.get(key := entry_key(entry.kind, entry.name))
        if (
            stored is None
            or (MessageType.CONFIG_ENTRY, key) in t.unknown
            or has_rows(self._context, entry)
        ):
            return False
        if request.op == c.UPSERT_CAS and entry.modify_index != stored.modify_index:
            return False
        return encode(content(stored)) == encode(content(entry))  # as objects, True would equal 1

    def _alone(self, entry: c.ConfigEntry) -> AbstractAsyncContextManager[None]:
        """Changes of chains and routes wait for each other, because two valid ones can conflict."""
        if isinstance(entry, c.SharedKeysConfigEntry):
            return changing_shares(self._context, [entry] if entry.prefix else [])
        if entry.kind == c.SERVICE_INTENTIONS:
            return exclusively(self._context, entry.name)
        # A write of `mesh` keeps a part of the last one.
        is_alone = entry.kind in (*c.CHAIN_KINDS, *route_conflicts.KINDS, c.MESH)
        return self._changing_chain.slot() if is_alone else nullcontext()

    def refuse_unreadable(self, request: ce.ConfigEntryRequest) -> ce.ConfigEntryRequest:
        """Refuses entries that a server cannot read. Followers do so too, since that server may lead."""
        if reason := unsupported.KINDS.get(request.entry.KIND):
            raise UnknownKindError(f"{request.entry.KIND} - {reason}")
        require_known_fields(request.entry, request.dropped)
        context = self._context
        is_for_here = request.datacenter in ("", context.datacenter)
        if is_for_here if ce.is_local_write(request) else context.config.identity.is_primary:
            require_kind(context, request.entry.KIND)
        return request

    async def delete(
        self, request: ce.ConfigEntryRequest, call: Call
    ) -> ce.ConfigEntryDeleteResponse:
        """Deletes an entry; with `delete-cas`, only the version that the request names.

        Consul 1.8 has no command for that in its log, so the leader compares the versions.
        """
        given = request.entry
        context = self._context
        # The rest of the entry is not validated, and must therefore not reach the log.
        entry = to_delete(given.KIND, given.name, given.modify_index).normalize()
        request = replace(request, entry=entry)
        if entry.kind in unsupported.KINDS:
            return await self._delete_kept(request, call)
        require_write(context.store, entry, call.authorizer)
        check_fit(context.store, make(entry.kind, entry.name))
        async with self._alone(entry), context.groups.changing([entry]):
            await run_steps(check_chain_sizes(context.store, entry, deleted=True))
            is_read_first = request.op == c.DELETE_CAS or entry.kind == c.MESH
            if is_read_first or may_lose_extensions(entry, call.authorizer):
                await context.settled(MessageType.CONFIG_ENTRY, request)
            require_write(context.store, entry, call.authorizer)
            stored = context.store.config_entries.get(entry.kind, entry.name).value
            is_outdated = stored is None or stored.modify_index != entry.modify_index
            if request.op == c.DELETE_CAS and is_outdated:
                return ce.ConfigEntryDeleteResponse(deleted=stored is None)  # as in Consul
            context.groups.check_entries({entry_key(entry.kind, entry.name): None})
            if isinstance(stored, c.ConfigEntry) and (remainder := stored.remainder()):
                await self._commit(replace(request, op=c.UPSERT, entry=remainder))
            else:
                await self._commit(replace(request, op=c.DELETE))
        if entry.kind == ACME_CERTIFICATE:
            await delete_issued(context, entry.name)
        return ce.ConfigEntryDeleteResponse()

    async def _delete_kept(
        self, request: ce.ConfigEntryRequest, call: Call
    ) -> ce.ConfigEntryDeleteResponse:
        """Deletes an entry that we only store, so that it does not return on the way back to Consul."""
        call.authorizer.require("mesh:write")
        if not self._context.raft_servers().has(Capability.OPAQUE_ENTRIES):
            raise RequestError(
                f"only Consul updates what depends on {request.entry.kind} entries: let one of its "
                "servers lead with `operator raft transfer-leader`, and try again"
            )
        op = c.DELETE_CAS if request.op == c.DELETE_CAS else c.DELETE
        deleted = await commit_entry(self._context, replace(request, op=op))
        return ce.ConfigEntryDeleteResponse(deleted or op == c.DELETE)


def config_entries(context: ServerContext) -> Subsystem:
    """All of `ConfigEntry` and `DiscoveryChain`. The leader of a secondary copies the primary's entries."""
    changing_chain = FairSemaphore(1)
    entries = ConfigEntries(context, changing_chain)
    directories = Directories(context, changing_chain)
    reads = ConfigEntryReads(context)
    chains = DiscoveryChain(context)
    return Subsystem(
        [
            Endpoint(
                methods.CONFIG_ENTRY_APPLY,
                Cost.WRITE,
                entries.apply,
                prepare=entries.refuse_unreadable,
            ),
            Endpoint(methods.CONFIG_ENTRY_DELETE, Cost.WRITE, entries.delete),
            Endpoint(methods.CONFIG_ENTRY_TRANSACT, Cost.ROWS, directories.transact),
            Endpoint(methods.CONFIG_ENTRY_DIRECTORIES, Cost.ROWS, directories.list),
            Endpoint(methods.CONFIG_ENTRY_GET, Cost.POINT, reads.get),
            Endpoint(methods.CONFIG_ENTRY_LIST, Cost.ROWS, reads.list),
            Endpoint(methods.CONFIG_ENTRY_LIST_ALL, Cost.ROWS, reads.list_all),
            Endpoint(methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, Cost.ROWS, reads.resolve_service),
            Endpoint(
                methods.DISCOVERY_CHAIN_GET,
                Cost.ROWS,
                chains.get,
                prepare=chains.refuse_if_disabled,
            ),
        ],
        prepare=partial(bootstrap_config_entries, context),
    )
