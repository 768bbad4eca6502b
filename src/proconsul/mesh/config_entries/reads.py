"""The reads of `ConfigEntry.*` (agent/consul/config_endpoint.go)."""

from copy import replace
from functools import partial
from hashlib import blake2b

from msgspec import UNSET, UnsetType

from proconsul.acl.filtering import AclFilter, require
from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import THIS_BUILD, Release, announced_by
from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.branch_config.readable import readable_entries
from proconsul.domain.codec.unknown_fields import decode_whole, encode_whole
from proconsul.domain.consul_gateways import gateways_for_consul
from proconsul.domain.errors import UnknownKindError
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries import messages as ce
from proconsul.domain.mesh.config_entries.content import content
from proconsul.domain.mesh.config_entries.directories import DIRECTORIES, DirectoryRecord
from proconsul.domain.mesh.config_entries.entry import ConfigEntryError
from proconsul.domain.mesh.config_entries.forms import make
from proconsul.domain.mesh.config_entries.opaque import OpaqueEntry, opaque
from proconsul.domain.mesh.config_entries.resolve import Find, resolve
from proconsul.domain.mesh.edge.readers import with_gateways
from proconsul.domain.mesh.intentions.entries import for_consul
from proconsul.domain.requirements import has_unreadable_restriction
from proconsul.mesh.config_entries.denials import read_denied
from proconsul.rpc.table import Call
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, Scanner, read, with_meta
from proconsul.state.directories import stored_records
from proconsul.state.intention_migration import migrated_entries
from proconsul.state.store import Store
from proconsul.state.watch import QueryResult
from proconsul.util import unsupported
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps, filter_rows

_EDGE_KINDS = (c.API_GATEWAY, c.HTTP_ROUTE)
"""An agent gets none of these that it would serve without a restriction, just as an older branch."""


class ConfigEntryReads:
    """Reads the config entries of this datacenter."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._scanner = Scanner(context)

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
        if request.kind == c.INLINE_CERTIFICATE:
            return await read(
                self._context,
                request,
                partial(_get_certificate, self._context.store, request.name, call.authorizer),
                lambda entry: ce.ConfigEntryResponse(entry=entry),
                until_changed=True,
            )

        known = self._known_to(request, call)

        def build(entry: c.ConfigEntry | None) -> ce.ConfigEntryResponse:
            # The stored entry may spell the name differently.
            require(entry is None or entry.can_read(call.authorizer))
            if isinstance(entry, c.MeshConfigEntry):  # Proxies read it with this call.
                entry = self._for_proxies(entry)
            is_misread = entry is not None and _is_misread(entry, known)
            return ce.ConfigEntryResponse(entry=None if is_misread else entry)

        query = partial(
            self._context.store.config_entries.read,
            lambda find: find(request.kind, request.name),
            request.kind,
        )
        return await read(self._context, request, query, build, until_changed=True)

    def _known_to(self, request: m.ConfigEntryQuery, call: Call) -> Capability:
        """Returns what the caller can read of gateways and routes. Consul does not say that."""
        if not request.capabilities and request.kind in _EDGE_KINDS:
            reader = self._context.replicas.callers.agent_at(call.source)
            if reader.has(Capability.MESH_SCHEMA_2_1):
                return reader.capabilities
        return announced_by(request.capabilities or "")

    def _for_proxies(self, mesh: c.MeshConfigEntry) -> c.ConfigEntry:
        """Returns the entry `mesh` with the requests of `intention disconnect` that apply here."""
        context = self._context
        find_group = context.store.config_entries.group
        return mesh.resolved_for(context.datacenter, find_group, is_branch=context.is_branch)

    def _listed(self, entry: c.ConfigEntry) -> c.ConfigEntry:
        """Built-in proxies list `mesh` for its `Meta`. The command needs `SiteDisconnects` as well."""
        if not isinstance(entry, c.MeshConfigEntry):
            return entry
        return replace(entry, meta=self._for_proxies(entry).meta)

    async def list(self, request: m.ConfigEntryQuery, call: Call) -> ce.IndexedConfigEntries:
        kind = request.kind
        if kind and kind not in c.ENTRY_TYPES and kind not in unsupported.KINDS:
            raise UnknownKindError(kind)

        # A caller may be Consul 1.8, so it gets a later kind only if it names it.
        hidden = c.LATER_KINDS - {kind}
        known = self._known_to(request, call)

        def query(acl: AclFilter) -> Steps[QueryResult[ce.IndexedConfigEntries]]:
            stored = self._context.store.config_entries
            if kind == c.SERVICE_INTENTIONS:
                index, entries, watch = yield from stored.of_intentions()
            else:
                index, entries, watch = stored.all(kind)
            if kind == c.INLINE_CERTIFICATE and call.authorizer.mesh_read():
                shown = _shown_certificates(self._context.store, entries, call.authorizer)
            else:
                shown = yield from filter_rows(
                    entries,
                    lambda entry: (
                        entry.KIND not in hidden and acl.note(entry.can_read(call.authorizer))
                    ),
                )
            if kind == c.MESH:
                shown = [*map(self._listed, shown)]
            if known != THIS_BUILD.capabilities and kind in _EDGE_KINDS:
                shown = yield from readable_entries(shown, known)
            response = ce.IndexedConfigEntries(kind=kind, entries=tuple(shown))
            return acl.result(index, response, watch)

        name = f"List {kind} {known.value}"
        return await self._scanner.scan(name, request, call, query, until_changed=True)

    async def list_all(
        self, request: o.DCSpecificRequest, call: Call
    ) -> ce.IndexedGenericConfigEntries:
        """Returns the kinds that the caller names, or else those of Consul 1.8, which decodes no others.

        A certificate comes whole or not at all, since secondaries store what they get.
        """
        store = self._context.store
        kinds = set(request.kinds or c.ENTRY_TYPES.keys() - c.LATER_KINDS)
        reader = self._context.replicas.callers.secondary(kinds)

        def query(acl: AclFilter) -> Steps[QueryResult[ce.IndexedGenericConfigEntries]]:
            def is_visible(entry: c.ConfigEntry) -> bool:
                return entry.KIND in kinds and acl.note(entry.can_read(call.authorizer))

            index, _, watch = store.config_entries.get(c.PROXY_DEFAULTS, "")
            stored = store.config_entries.replicated(with_local=True)
            entries = [*stored.entries]
            records: tuple[DirectoryRecord, ...] | UnsetType = UNSET
            # A replication token has this permission, with which it could give itself any other.
            if DIRECTORIES.name in kinds and call.authorizer.acl_write():
                records = tuple(stored_records(store.tables).values())
                applied = store.config_entries.directories_version()
                index = max(index, applied.index)
                watch = watch.merged(applied.watch)
            # While Consul 1.8 is a server here, secondaries copy the rows instead.
            is_migrated = store.intentions.is_migrated
            if c.SERVICE_INTENTIONS in kinds and (
                is_migrated or self._context.raft_servers().has(Capability.INTENTION_ENTRIES)
            ):
                changed = store.intentions.stored()
                index = max(index, changed.index)
                watch = watch.merged(changed.watch)
                for entry in (for_consul(row, reader) for row in migrated_entries(store.tables)):
                    # Consul skips an entry with an old index, and deleting a row would not raise it.
                    entries.append(entry if is_migrated else replace(entry, modify_index=index))
                    yield
            shown = yield from filter_rows(entries, is_visible)
            response = ce.IndexedGenericConfigEntries(
                entries=tuple(shown), opaque=tuple(filter(is_visible, stored.opaque))
            )
            # Our secondaries ask for our own kinds, and for no local one.
            if kinds >= c.LOCAL_KINDS and c.SERVICE_FAILOVER not in kinds:
                response = _for_consul_secondary(store, response, kinds, index, reader)
            else:
                response = replace(response, directories=records)
            return acl.result(index, response, watch)

        return await self._scanner.scan(f"ListAll {reader.label}", request, call, query)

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


def _get_certificate(
    store: Store, name: str, authorizer: Authorizer
) -> QueryResult[c.ConfigEntry | None]:
    """Any gateway can reveal a hidden key, but only those that refer to a key can hide it."""
    index, entry, watch = store.config_entries.get(c.INLINE_CERTIFICATE, name)
    if entry is None:
        return QueryResult(index, None, watch)
    (served,) = with_gateways([entry], store.tables.config_entries.values())
    if served.can_read(authorizer):
        keys = [(entry.KIND, name), *((c.API_GATEWAY, gateway) for gateway in served.gateways)]
        watch = store.config_entries.read(lambda find: [find(*key) for key in keys]).watch
    return QueryResult(index, served.shown_to(authorizer), watch)


def _shown_certificates(
    store: Store, certificates: list[c.ConfigEntry], authorizer: Authorizer
) -> list[c.ConfigEntry]:
    served = with_gateways(certificates, store.tables.config_entries.values())
    return [certificate.shown_to(authorizer) for certificate in served]


def _is_misread(entry: c.ConfigEntry, known: Capability) -> bool:
    is_older = known != THIS_BUILD.capabilities
    return is_older and entry.KIND in _EDGE_KINDS and has_unreadable_restriction(entry, known)


def _for_consul_secondary(
    store: Store,
    response: ce.IndexedGenericConfigEntries,
    kinds: set[str],
    index: int,
    reader: Release,
) -> ce.IndexedGenericConfigEntries:
    entries = gateways_for_consul(
        response.whole(),
        store.tables.config_entries.values(),
        reads_files=c.FILE_SYSTEM_CERTIFICATE in kinds,
        reader=reader,
    )
    renewed = (
        _with_hash(entry, index) if entry.KIND == c.API_GATEWAY else entry for entry in entries
    )
    return ce.IndexedGenericConfigEntries(entries=tuple(renewed))


def _with_hash(entry: c.ConfigEntry, index: int) -> OpaqueEntry:
    """Makes Consul copy a gateway exactly if it differs, even if only a route has opened or closed it.

    Consul skips an entry with an old index or a known hash. Each copy makes its proxies reload all routes.
    """
    gateway, unknown = decode_whole(bytes(ce.pack(entry)), c.APIGatewayConfigEntry)
    digest = blake2b(encode_whole(content(gateway), unknown), digest_size=8).digest()
    unknown[b"Hash"] = int.from_bytes(digest)
    return opaque(entry.KIND, encode_whole(replace(gateway, modify_index=index), unknown), ["Hash"])
