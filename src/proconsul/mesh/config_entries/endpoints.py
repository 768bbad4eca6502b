"""`ConfigEntry.*` (agent/consul/config_endpoint.go).

Writes go to the primary datacenter. The other datacenters copy its entries, except for `LOCAL_KINDS`.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial

from msgspec.structs import replace

from proconsul.acl.filtering import AclFilter, require
from proconsul.compat.capabilities import Capability
from proconsul.domain import options as o
from proconsul.domain.acl.raw_envoy import authorize_raw_settings
from proconsul.domain.base import encode
from proconsul.domain.catalog.bounds import excess_in_entry
from proconsul.domain.errors import UnknownKindError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries import messages as ce
from proconsul.domain.mesh.config_entries.acme_certificate import ACME_CERTIFICATE
from proconsul.domain.mesh.config_entries.entry import ConfigEntryError
from proconsul.domain.mesh.config_entries.forms import make
from proconsul.domain.mesh.config_entries.opaque import OpaqueEntry, to_delete
from proconsul.domain.mesh.config_entries.resolve import Find, resolve
from proconsul.domain.mesh.intentions.entries import for_consul
from proconsul.domain.requirements import unsupported_fields_in
from proconsul.mesh.config_entries.acme import delete_issued, require_one_account
from proconsul.mesh.config_entries.admission import (
    OF_CHAINS,
    OF_SERVICES,
    check_chain_sizes,
    check_derived_rows,
    check_permissive,
    require_for_entries,
)
from proconsul.mesh.config_entries.bootstrap import bootstrap_config_entries
from proconsul.mesh.config_entries.denials import read_denied, write_denied
from proconsul.mesh.config_entries.discovery_chain import DiscoveryChain
from proconsul.mesh.config_entries.intentions import (
    check_fit,
    commit_entry,
    require_datacenter_support,
    require_kind,
    validate_entry,
)
from proconsul.mesh.config_entries.replication import replicator
from proconsul.mesh.config_entries.transition import content
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.scheduler import FairSemaphore, run_steps
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, Scanner, read, refuse, with_meta
from proconsul.server.subsystem import Subsystem
from proconsul.state.intention_migration import migrated_entries
from proconsul.state.tables import entry_key
from proconsul.state.watch import QueryResult
from proconsul.util import unsupported
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps, filter_rows


class ConfigEntries:
    """Reads and writes the config entries of this datacenter."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._scanner = Scanner(context)
        self._changing_chain = FairSemaphore(1)

    async def apply(self, request: ce.ConfigEntryRequest, call: Call) -> bool:
        context = self._context
        refuse(excess_in_entry(request.entry))
        entry = request.entry.normalize()
        op = request.op if request.op == c.UPSERT_CAS else c.UPSERT
        request = self._replacing(replace(request, op=op, entry=entry))
        if entry.kind in (c.SERVICE_INTENTIONS, c.SERVICE_RESOLVER):
            self._require_write(entry, call)  # before the work of parsing patterns and filters
        await validate_entry(entry)
        self._require_write(entry, call)
        self._require_spellings(entry, call)
        check_fit(context.store, entry)
        require_datacenter_support(context, entry)
        check_derived_rows(context.store, entry)
        if self._is_stored(self.refuse_unreadable(request)):
            await context.consistent_read()  # a deposed leader must not confirm a write
            if self._is_stored(request):
                return True
        async with self._alone(entry):
            await run_steps(check_chain_sizes(context.store, entry))
            if entry.kind in (c.SERVICE_INTENTIONS, ACME_CERTIFICATE):
                await context.settled(MessageType.SERVICE_INTENTIONS, request)
                request = self._replacing(request)
            self._require_write(entry, call)  # the stored entry may have changed meanwhile
            check_permissive(context.store, entry)
            require_one_account(context.store, entry)
            result = await commit_entry(context, self.refuse_unreadable(request))
        return result if isinstance(result, bool) else False

    def _replacing(self, request: ce.ConfigEntryRequest) -> ce.ConfigEntryRequest:
        stored = self._context.store.config_entries.find(request.entry.kind, request.entry.name)
        return replace(request, entry=request.entry.replacing(stored))

    def _is_stored(self, request: ce.ConfigEntryRequest) -> bool:
        """Returns True if the write would succeed, and change nothing but the entry's index."""
        entry = request.entry
        t = self._context.store.tables
        stored = t.config_entries.get(key := entry_key(entry.kind, entry.name))
        if stored is None or (MessageType.CONFIG_ENTRY, key) in t.unknown:
            return False
        if request.op == c.UPSERT_CAS and entry.modify_index != stored.modify_index:
            return False
        return encode(content(stored)) == encode(content(entry))  # as objects, True would equal 1

    def _alone(self, entry: c.ConfigEntry) -> AbstractAsyncContextManager[None]:
        """Changes of chains wait for each other, because two small ones can make one chain too large."""
        return self._changing_chain.slot() if entry.kind in OF_CHAINS else nullcontext()

    def _require_spellings(self, entry: c.ConfigEntry, call: Call) -> None:
        """Requires the permissions for the services of an entry, as the catalog and other entries spell
        them."""
        store = self._context.store
        authorizer = call.authorizer
        is_default = (entry.kind, entry.name) == (c.SERVICE_FAILOVER, c.WILDCARD)
        if authorizer.is_unrestricted() or is_default or entry.kind not in OF_SERVICES:
            return
        require(authorizer.service_write(store.catalog.spelled(entry.name)))
        require_for_entries(store, entry.name, authorizer.service_write)
        for other in entry.related_services() - {entry.name}:
            require_for_entries(store, other, authorizer.service_read)

    def refuse_unreadable(self, request: ce.ConfigEntryRequest) -> ce.ConfigEntryRequest:
        """Refuses entries that a server cannot read. Followers do so too, since that server may lead."""
        if reason := unsupported.KINDS.get(request.entry.KIND):
            raise UnknownKindError(f"{request.entry.KIND} - {reason}")
        for path in (*request.dropped, *unsupported_fields_in(request.entry)):
            reason = unsupported.explain_path(path) or "remove it"
            raise RequestError(f"proconsul does not have the field {path[:200]}: {reason}")
        context = self._context
        is_for_here = request.datacenter in ("", context.datacenter)
        if is_for_here if ce.is_local_write(request) else context.config.identity.is_primary:
            require_kind(context, request.entry.KIND)
        return request

    def _require_write(self, entry: c.ConfigEntry, call: Call) -> None:
        """Raises unless the caller may write the entry, and the stored one that it replaces."""
        stored = self._context.store.config_entries.get(entry.kind, entry.name).value
        if not entry.can_write(call.authorizer):
            raise write_denied(entry, call.authorizer)
        require(stored is None or stored.can_write(call.authorizer))
        approved = stored.raw_envoy_settings() if stored else ()
        authorize_raw_settings(call.authorizer, entry.raw_envoy_settings(), approved)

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
        self._require_write(entry, call)
        check_fit(context.store, make(entry.kind, entry.name))
        async with self._alone(entry):
            await run_steps(check_chain_sizes(context.store, entry, deleted=True))
            if request.op == c.DELETE_CAS:
                await context.settled(MessageType.CONFIG_ENTRY, request)
            self._require_write(entry, call)
            if request.op == c.DELETE_CAS:
                stored = context.store.config_entries.get(entry.kind, entry.name).value
                if stored is None or stored.modify_index != entry.modify_index:
                    return ce.ConfigEntryDeleteResponse(deleted=False)
            await commit_entry(context, replace(request, op=c.DELETE))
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

    async def get(self, request: m.ConfigEntryQuery, call: Call) -> ce.ConfigEntryResponse:
        if request.kind in unsupported.KINDS:
            # Consul's agents still use what its servers have stored.
            require(OpaqueEntry(request.kind, request.name).can_read(call.authorizer))
            listed = await self.list(request, call)
            named = (row for row in listed.entries if go_lower(row.name) == go_lower(request.name))
            response = ce.ConfigEntryResponse(entry=next(named, None))
            return with_meta(self._context, response, listed.index)
        try:
            wanted = make(request.kind, request.name)
        except ConfigEntryError as error:
            raise RequestError(str(error)) from error
        if not wanted.can_read(call.authorizer):
            raise read_denied(wanted)

        def build(entry: c.ConfigEntry | None) -> ce.ConfigEntryResponse:
            # The stored entry may spell the name differently.
            require(entry is None or entry.can_read(call.authorizer))
            return ce.ConfigEntryResponse(entry=entry)

        query = partial(
            self._context.store.config_entries.read,
            lambda find: find(request.kind, request.name),
            request.kind,
        )
        return await read(self._context, request, query, build, until_changed=True)

    async def list(self, request: m.ConfigEntryQuery, call: Call) -> ce.IndexedConfigEntries:
        kind = request.kind
        if kind and kind not in c.ENTRY_TYPES and kind not in unsupported.KINDS:
            raise UnknownKindError(kind)

        # A caller may be Consul 1.8, so it gets a later kind only if it names it.
        hidden = c.LATER_KINDS - {kind}

        def query(acl: AclFilter) -> Steps[QueryResult[ce.IndexedConfigEntries]]:
            index, entries, watch = self._context.store.config_entries.all(kind)
            shown = yield from filter_rows(
                entries,
                lambda entry: (
                    entry.KIND not in hidden and acl.note(entry.can_read(call.authorizer))
                ),
            )
            response = ce.IndexedConfigEntries(kind=kind, entries=tuple(shown))
            return acl.result(index, response, watch)

        return await self._scanner.scan(f"List {kind}", request, call, query, until_changed=True)

    async def list_all(
        self, request: o.DCSpecificRequest, call: Call
    ) -> ce.IndexedGenericConfigEntries:
        """Returns the kinds that the caller names, or else those of Consul 1.8, which decodes no others."""
        store = self._context.store
        kinds = set(request.kinds or c.ENTRY_TYPES.keys() - c.LATER_KINDS)

        def query(acl: AclFilter) -> Steps[QueryResult[ce.IndexedGenericConfigEntries]]:
            def is_visible(entry: c.ConfigEntry) -> bool:
                return entry.KIND in kinds and acl.note(entry.can_read(call.authorizer))

            index, _, watch = store.config_entries.get(c.PROXY_DEFAULTS, "")
            stored = store.config_entries.replicated(with_local=True)
            entries = [*stored.entries]
            # While Consul 1.8 is a server here, secondaries copy the rows instead.
            is_migrated = store.intentions.is_migrated
            if c.SERVICE_INTENTIONS in kinds and (
                is_migrated or self._context.raft_servers().has(Capability.INTENTION_ENTRIES)
            ):
                changed = store.intentions.stored()
                index = max(index, changed.index)
                watch = watch.merged(changed.watch)
                for entry in map(for_consul, migrated_entries(store.tables)):
                    # Consul skips an entry with an old index, and deleting a row would not raise it.
                    entries.append(entry if is_migrated else replace(entry, modify_index=index))
                    yield
            shown = yield from filter_rows(entries, is_visible)
            response = ce.IndexedGenericConfigEntries(
                entries=tuple(shown), opaque=tuple(filter(is_visible, stored.opaque))
            )
            return acl.result(index, response, watch)

        return await self._scanner.scan("ListAll", request, call, query)

    async def resolve_service(
        self, request: m.ServiceConfigRequest, call: Call
    ) -> ce.ServiceConfigResponse:
        """Returns the settings for a service's proxy and its upstreams."""
        call.authorizer.require("service:read", request.name)

        def compute(find: Find) -> ce.ServiceConfigResponse:
            service = find(c.SERVICE_DEFAULTS, request.name)
            require(service is None or service.can_read(call.authorizer))
            return resolve(request, find)

        query = partial(self._context.store.config_entries.read, compute)
        return await read(self._context, request, query, lambda found: found, until_changed=True)


def config_entries(context: ServerContext) -> Subsystem:
    """All of `ConfigEntry` and `DiscoveryChain`. The leader of a secondary copies the primary's entries."""
    entries = ConfigEntries(context)
    chains = DiscoveryChain(context)
    copying = replicator(context)
    return Subsystem(
        [
            Endpoint(
                methods.CONFIG_ENTRY_APPLY,
                Cost.WRITE,
                entries.apply,
                prepare=entries.refuse_unreadable,
            ),
            Endpoint(methods.CONFIG_ENTRY_DELETE, Cost.WRITE, entries.delete),
            Endpoint(methods.CONFIG_ENTRY_GET, Cost.POINT, entries.get),
            Endpoint(methods.CONFIG_ENTRY_LIST, Cost.ROWS, entries.list),
            Endpoint(methods.CONFIG_ENTRY_LIST_ALL, Cost.ROWS, entries.list_all),
            Endpoint(
                methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, Cost.ROWS, entries.resolve_service
            ),
            Endpoint(
                methods.DISCOVERY_CHAIN_GET,
                Cost.ROWS,
                chains.get,
                prepare=chains.refuse_if_disabled,
            ),
        ],
        prepare=partial(bootstrap_config_entries, context),
        secondary_routines={"config-entry-replication": copying.run},
        replicators={"config-entries": copying},
    )
