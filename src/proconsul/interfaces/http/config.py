"""`/v1/config`: config entries (`agent/config_endpoint.go`)."""

from contextlib import suppress

from msgspec.structs import replace

from proconsul.domain.branch_config.withheld import may_need_warning, write_warning
from proconsul.domain.catalog.bounds import size_of
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import PermissionDeniedError, UnknownKindError
from proconsul.domain.golang.parse import parse_json, with_floats
from proconsul.domain.golang.weak_decode import WeakDecodeError, weak_decode
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.entry import ConfigEntryError
from proconsul.domain.mesh.config_entries.forms import from_map, make
from proconsul.domain.mesh.config_entries.messages import (
    ConfigEntryRequest,
    ConfigEntryResponse,
    IndexedConfigEntries,
)
from proconsul.domain.mesh.config_entries.opaque import to_delete
from proconsul.domain.mesh.config_entries.site_names import as_written, dropped_site
from proconsul.domain.mesh.config_entries.transaction import EntryTransaction, TransactionChange
from proconsul.domain.mesh.requests import entry_query
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.review.types import unknown_sites_warning
from proconsul.interfaces.http.api import HandlerResult, HttpApi, too_large
from proconsul.interfaces.http.errors import (
    HttpError,
    bad_request,
    decode_errors,
)
from proconsul.interfaces.http.intentions import options_before_write
from proconsul.interfaces.http.json_body import Row, Rows
from proconsul.interfaces.http.known_sites import KnownSites, known_sites
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.mesh import DirectoryTransaction, DirectoryTransactionResult
from proconsul.interfaces.http.unsupported import empty_list
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.rpc.filters import load_filter
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.workers import compute
from proconsul.util import unsupported
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote

TRANSACTION_BYTES_MAX = 8 << 20
"""The limit for the JSON. It equals that of a command in the log."""
ENTRY_CHARS_MAX = 1 << 20
"""An entry in a transaction may be no larger than the body of a single write."""


async def apply(api: HttpApi, req: ApiRequest) -> Response:
    """Creates or replaces a config entry."""
    with decode_errors("Bad request: Request decoding failed", ConfigEntryError, WeakDecodeError):
        entry = await api.decode(decode_entry, req.request.body)
    op = c.UPSERT
    if req.first("cas"):
        op = c.UPSERT_CAS
        entry = replace(entry, modify_index=req.uint64("cas"))
    if isinstance(entry, c.ServiceIntentionsConfigEntry):
        await _refuse_dropped_site(api, req, entry)
    if not await api.agent.rpc(methods.CONFIG_ENTRY_APPLY, _request(api, req, op, entry)):
        return api.json(req, False)
    return api.json(req, True, await _warning_header(api, entry))


async def _refuse_dropped_site(
    api: HttpApi, req: ApiRequest, entry: c.ServiceIntentionsConfigEntry
) -> None:
    """Keeps Consul's Go client from widening an allowance whose site it can neither read nor send."""
    if not req.request.header(b"user-agent").startswith("Go-http-client/"):
        return
    query = entry_query(entry.KIND, entry.name, **options_before_write(api, req))
    with suppress(PermissionDeniedError, UnknownKindError):  # The write then fails as well.
        stored = (await api.agent.rpc(methods.CONFIG_ENTRY_GET, query)).entry
        if isinstance(stored, type(entry)) and (name := dropped_site(stored, entry)):
            raise bad_request(
                "this would lift the limit of an intention to a site, which Consul's client drops from a"
                f" source's fields. To keep it, write the Name {go_quote(name)}. To lift it, delete"
                " that intention first"
            )


async def _warning_header(api: HttpApi, entry: c.ConfigEntry) -> bytes:
    """Returns a header line with the entry's `_warning`, for clients that ask for no review."""
    is_concerned = may_need_warning(entry) or unknown_sites_warning(entry, ())
    warning = _warning(entry, await known_sites(api)) if is_concerned else ""
    return b"X-Proconsul-Warning: %s\r\n" % warning.encode("unicode_escape") if warning else b""


def _warning(entry: c.ConfigEntry, sites: KnownSites) -> str:
    warnings = [write_warning(entry, sites.branches)]
    if sites.names is not None:
        warnings.append(unknown_sites_warning(entry, (*sites.names, *sites.branches)))
    return " ".join(filter(None, warnings))


async def directories(api: HttpApi, req: ApiRequest) -> Response:
    """Lists what each directory has applied."""
    request = DCSpecificRequest(datacenter=api.datacenter(req), token=api.token(req))
    records = await api.agent.rpc(methods.CONFIG_ENTRY_DIRECTORIES, request)
    return api.json(req, await compute(json_struct, records))


async def transact(api: HttpApi, req: ApiRequest) -> Response:
    """Changes several config entries and the record of a directory atomically."""
    if (size := len(req.request.body)) > TRANSACTION_BYTES_MAX:
        return too_large(size, TRANSACTION_BYTES_MAX)
    with decode_errors("Bad request: Request decoding failed", ConfigEntryError, WeakDecodeError):
        request = await api.decode(decode_transaction, req.request.body)
    request = replace(request, datacenter=api.datacenter(req), token=api.token(req))
    warnings = []
    if is_applied := await api.agent.rpc(methods.CONFIG_ENTRY_TRANSACT, request):
        warnings = await compute(_warnings, request, await known_sites(api))
    return api.json(req, json_struct(DirectoryTransactionResult(is_applied, warnings)))


def decode_transaction(body: bytes) -> EntryTransaction:
    """Raises `GoDecodeError`, `ConfigEntryError` or `WeakDecodeError`."""
    given, unused = weak_decode(parse_json(body, exact=True), DirectoryTransaction)
    for key in unused:
        raise ConfigEntryError(f"invalid key {go_quote(key)}")
    for row in given.changes or ():
        if row.entry and size_of(row.entry).chars > ENTRY_CHARS_MAX:
            title = f"{row.kind} {go_quote(row.name)}"[:200]
            raise ConfigEntryError(f"{title} has more than {ENTRY_CHARS_MAX} characters")
    changes = (
        TransactionChange(
            op=row.op,
            kind=row.kind,
            name=row.name,
            modify_index=row.index,
            owner=row.owner,
            entry=None if row.entry is None else from_map(with_floats(row.entry)).normalize(),
            claim=row.claim,
        )
        for row in given.changes or ()
    )
    request = EntryTransaction(
        directory=given.directory,
        revision=given.revision,
        export=given.export,
        checkout=given.checkout,
        changes=tuple(changes),
    )
    for problem in request.problems():
        raise ConfigEntryError(problem)
    return request


def _warnings(request: EntryTransaction, sites: KnownSites) -> list[str]:
    found = ((row, _warning(row.entry, sites)) for row in request.changes if row.entry)
    return [f"{row.title}: {warning}" for row, warning in found if warning]


def decode_entry(body: bytes) -> c.ConfigEntry:
    """Raises `GoDecodeError`, `ConfigEntryError` or `WeakDecodeError`."""
    return from_map(with_floats(parse_json(body, exact=True)))


def _request(api: HttpApi, req: ApiRequest, op: str, entry: c.ConfigEntry) -> ConfigEntryRequest:
    if entry.KIND == c.PROXY_DEFAULTS:
        # A server of Consul 1.8 would take any name for `global`.
        entry = replace(entry, name=entry.normalize().name)
    datacenter = api.datacenter(req)
    return ConfigEntryRequest(op, datacenter, entry, api.token(req))


def list_all(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the config entries of a kind."""
    kind = req.rest
    if kind in unsupported.KINDS:
        return _kept(api, req, kind, None)
    return _filtered(api, req, kind) if req.first("filter") else _list(api, req, kind)


def get(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Returns a config entry, or 404."""
    kind, _, name = req.rest.partition("/")
    if kind in unsupported.KINDS:
        return _kept(api, req, kind, name)

    def render(out: ConfigEntryResponse) -> Response:
        if out.entry is None:
            wanted = f"{go_quote(kind)} / {go_quote(name)}"
            raise HttpError(404, f"Config entry not found for {wanted}", api.meta(out))
        return api.json(req, Row(_without_disconnects(out.entry), _view), api.meta(out), cache=True)

    request = entry_query(kind, name, **query_options(req, api.config))
    return api.query(methods.CONFIG_ENTRY_GET, request, render)


def _view(entry: c.ConfigEntry) -> object:
    return json_struct(as_written(entry))


def _without_disconnects(entry: c.ConfigEntry) -> c.ConfigEntry:
    """Leaves out the requests of `intention disconnect`, which Terraform would try to remove for ever."""
    if isinstance(entry, c.MeshConfigEntry) and entry.disconnects:
        return entry.with_disconnects([])
    return entry


async def _kept(api: HttpApi, req: ApiRequest, kind: str, name: str | None) -> Response:
    """Entries of a kind that we lack cannot be rendered. An error names those that the token may read."""
    reason = unsupported.KINDS[kind]
    options = query_options(req, api.config)
    options.pop("filter", None)
    try:
        out = await api.agent.rpc(methods.CONFIG_ENTRY_LIST, entry_query(kind, **options))
    except UnknownKindError:
        if name is None:  # this version of Consul cannot store the kind
            return await empty_list(api, req)
        out = IndexedConfigEntries()
    found = [e.name for e in out.entries if name is None or go_lower(e.name) == go_lower(name)]
    if found:
        raise HttpError(
            501,
            f"{reason}. These {kind} entries are stored, but only an agent of Consul can show them: "
            f"{', '.join(map(go_quote, found))}. `config delete` removes them",
        )
    if name is not None:
        wanted = f"{go_quote(kind)} / {go_quote(name)}"
        raise HttpError(404, f"Config entry not found for {wanted} - {reason}")
    return api.json(req, [], api.meta(out))


def _list(api: HttpApi, req: ApiRequest, kind: str) -> HandlerResult:
    def render(out: IndexedConfigEntries) -> Response:
        rows = Rows(out.entries, _view)
        return api.json(req, rows, api.meta(out), cache=True)

    request = entry_query(kind, **query_options(req, api.config))
    return api.query(methods.CONFIG_ENTRY_LIST, request, render)


async def _filtered(api: HttpApi, req: ApiRequest, kind: str) -> Response:
    """The agent applies the filter, since a server of Consul 1.8 would ignore it."""
    options = query_options(req, api.config)
    wanted = await load_filter(options.pop("filter"), type(make(kind, "")))
    method = methods.CONFIG_ENTRY_LIST
    request = entry_query(kind, **options)
    out = await api.within_max_stale(method, request, await api.agent.rpc(method, request))
    entries = await run_steps(wanted.select(list(map(as_written, out.entries))))
    return api.json(req, Rows(entries, json_struct), api.meta(out))


async def delete(api: HttpApi, req: ApiRequest) -> Response:
    """Deletes a config entry."""
    kind, slash, name = req.rest.partition("/")
    if not slash:
        raise HttpError(404, "Must provide both a kind and name to delete")
    try:
        entry = to_delete(kind, name, req.uint64("cas") if req.has("cas") else 0)
    except ConfigEntryError as error:
        raise bad_request(str(error)) from None
    if not req.has("cas"):
        await api.agent.rpc(methods.CONFIG_ENTRY_DELETE, _request(api, req, "", entry))
        return api.json(req, {})
    out = await api.agent.rpc(methods.CONFIG_ENTRY_DELETE, _request(api, req, c.DELETE_CAS, entry))
    return api.json(req, out.deleted)
