"""`/v1/connect/intentions` (`agent/intentions_endpoint.go`)."""

from functools import partial
from operator import attrgetter
from typing import Any

from msgspec import UNSET, Struct, structs
from msgspec.structs import replace

from proconsul.domain.api.json_decode import decode_struct
from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import (
    IntentionNotFoundError,
    IntentionOperationError,
    InvalidUuidError,
)
from proconsul.domain.golang.json import sorted_map
from proconsul.domain.golang.parse import GoDecodeError, parse_json, type_mismatch
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.called_sites import enforced_in
from proconsul.domain.mesh.caller_sites import CallerSite
from proconsul.domain.mesh.config_entries.intention_permissions import (
    EVERY_REQUEST,
    SOURCE_DESTINATION,
)
from proconsul.domain.mesh.config_entries.site_names import without_note
from proconsul.domain.mesh.destination_names import Scope, scope_of
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.rivals import as_ordinary
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.api import HandlerResult, HttpApi
from proconsul.interfaces.http.errors import (
    HttpError,
    bad_request,
    decode_errors,
    refused,
)
from proconsul.interfaces.http.intention_names import (
    called_datacenter,
    id_of_names,
    names_in_id,
    parse_datacenter,
    parse_scope,
    parse_service,
    parse_source,
    require_known_there,
    with_sites_in_names,
    with_sites_of_names,
)
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.common import WrittenID
from proconsul.net.http import Response
from proconsul.reads.agent_cache.types import INTENTION_MATCH
from proconsul.rpc import methods
from proconsul.util.unsupported import explain_field, names_other_tenant

_NOT_SET = {"hash": ".Hash", "createdat": ".CreatedAt", "updatedat": ".UpdatedAt"}
"""Fields that a request may contain as text, but that have no effect."""
_NAMES = (
    "source_name", "source_datacenter", "destination_name", "destination_datacenter", "destination_group"
)  # fmt: skip
"""The fields that both the URL and the body of a write can give."""


def view(row: ixn.Intention) -> Struct:
    """Returns an intention as JSON. It has either an action or permissions, as in Consul 1.9 and later."""
    meta = without_note(row.meta) if row.meta else None
    shown = structs.replace(json_struct(row), meta=sorted_map(meta) if meta else UNSET)
    if row.jwt and row.permissions == [
        EVERY_REQUEST
    ]:  # this is how servers send `allow` with a JWT
        return structs.replace(shown, action=ixn.ALLOW, permissions=UNSET)
    return structs.replace(shown, action=UNSET) if row.permissions else shown


def list_all(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Lists the intentions, the highest precedence first."""

    def render(out: ixn.IndexedIntentions) -> Response:
        return api.json(req, Rows(out.intentions or [], view), api.meta(out), cache=True)

    request = DCSpecificRequest(
        legacy=False,
        with_datacenters=True,
        with_destinations=True,
        **query_options(req, api.config),
    )
    return api.query(methods.INTENTION_LIST, request, render)


async def create(api: HttpApi, req: ApiRequest) -> Response:
    """Creates an intention with an ID, as older clients do."""
    try:
        row = await api.decode(decode_intention, req.request.body)
    except GoDecodeError as error:
        raise HttpError(500, f"Failed to decode request body: {error}") from None
    if (named := with_sites_of_names(row)).names_site:
        await _apply(api, req, ixn.UPSERT, named, is_new=True)
        return api.json(req, WrittenID(id_of_names(named)))
    return api.json(req, WrittenID(await _apply(api, req, ixn.CREATE, row)))


def decode_intention(body: bytes, *, may_name_sites: bool = False) -> ixn.Intention:
    """Decodes the body of a write. Raises `GoDecodeError` or `HttpError`."""
    value = parse_json(body, exact=True)
    if isinstance(value, dict):
        for key, item in value.items():
            if names_other_tenant(key, item):  # other errors of decoding are a 500 here
                raise refused(f"{key} - {explain_field(key)}")
        for key in [key for key in value if key.lower() in _NOT_SET]:
            if not isinstance(item := value.pop(key), str | None):
                raise type_mismatch(item, _NOT_SET[key.lower()], "string")
    try:
        row = decode_struct(value, ixn.Intention)
        if may_name_sites:
            return with_sites_of_names(ixn.with_only_sites(row))
        return ixn.without_later_fields(row)
    except ixn.InvalidIntentionError as error:
        raise refused(str(error)) from None
    except GoDecodeError as error:
        # Consul decodes through a struct without a name.
        raise GoDecodeError(str(error).replace("field Intention.", "field .")) from None


async def _apply(
    api: HttpApi, req: ApiRequest, op: str, row: ixn.Intention, *, is_new: bool = False
) -> Any:
    if row.permissions and row.action:  # a server of Consul 1.8 would store the action alone
        raise refused("Action must be omitted if Permissions are specified")
    cas = 0 if is_new else req.cas()
    request = ixn.IntentionRequest(op=op, intention=row, cas=cas, **api.write_options(req))
    return await api.agent.rpc(methods.INTENTION_APPLY, request)


async def update(api: HttpApi, req: ApiRequest) -> Response:
    """Replaces an intention by its ID."""
    with decode_errors("Bad request: Request decode failed"):
        row = replace(await api.decode(decode_intention, req.request.body), id=req.rest)
    if names_in_id(req.rest):
        row = with_sites_of_names(replace(row, id=""))
        if id_of_names(row) != req.rest:
            raise refused("the names of an intention with a site cannot change: create another one")
        await _apply(api, req, ixn.UPSERT, row)
        return api.json(req, WrittenID(req.rest))
    return api.json(req, WrittenID(await _apply(api, req, ixn.UPDATE, row)))


async def delete(api: HttpApi, req: ApiRequest) -> Response:
    """Deletes an intention by its ID."""
    await _apply(api, req, ixn.DELETE, names_in_id(req.rest) or ixn.Intention(id=req.rest))
    return api.json(req, True)


async def get(api: HttpApi, req: ApiRequest) -> Response:
    """Returns an intention by its ID, or 404."""
    if pair := names_in_id(req.rest):
        if not (found := await _find(api, query_options(req, api.config), pair)):
            raise HttpError(404, IntentionNotFoundError.MESSAGE)
        return api.json(req, view(replace(with_sites_in_names(found), id=req.rest)))
    request = m.IntentionQueryRequest(intention_id=req.rest, **query_options(req, api.config))
    try:
        out = await api.agent.rpc(methods.INTENTION_GET, request)
    except IntentionNotFoundError as error:
        if not error.is_bare:  # as in Consul
            raise
        raise HttpError(404, str(error)) from None
    except InvalidUuidError as error:
        raise refused(str(error)) from None
    if not out.intentions:
        raise HttpError(404)
    return api.json(req, view(out.intentions[0]))


async def get_exact(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the intention between two services, or 404."""
    found = await _find(api, query_options(req, api.config), _pair(req, may_name_peer=True))
    if found is None:
        raise HttpError(404, IntentionNotFoundError.MESSAGE)
    return api.json(req, view(found))


async def delete_exact(api: HttpApi, req: ApiRequest) -> Response:
    """Deletes the intention between two services. Servers of Consul 1.8 need its ID for that."""
    pair = _pair(req)
    if found := await _find(api, options_before_write(api, req), pair):
        await _apply(api, req, ixn.DELETE, ixn.Intention(id=found.id) if found.id else pair)
    return api.json(req, True)


async def put_exact(api: HttpApi, req: ApiRequest) -> Response:
    """Creates or replaces the intention between two services."""
    pair = _pair(req)
    with decode_errors("Bad request: Request decode failed"):
        row = await api.decode(partial(decode_intention, may_name_sites=True), req.request.body)
    if any(getattr(row, name) not in ("", UNSET, getattr(pair, name)) for name in _NAMES):
        text = "Bad request: source and destination differ between the URL and the body"
        raise bad_request(text)
    row = replace(
        row,
        id="",
        source_namespace=pair.source_namespace,
        destination_namespace=pair.destination_namespace,
        **{name: getattr(pair, name) for name in _NAMES},
    )
    if pair.is_scoped and row.source_type in ("", ixn.SOURCE_CONSUL):
        row = replace(row, source_type=pair.source_type)
    try:
        await _apply(api, req, ixn.UPSERT, row)
    except IntentionOperationError:
        found = await _find(api, options_before_write(api, req), pair)
        op, known_id = (ixn.UPDATE, found.id) if found else (ixn.CREATE, "")
        await _apply(api, req, op, replace(row, id=known_id))
    return api.json(req, True)


def _pair(req: ApiRequest, *, may_name_peer: bool = False) -> ixn.Intention:
    """Returns an intention that has only the names of the parameters `source` and `destination`.

    With a scope it has its own type, so that it is refused if a server on its way drops the scope.
    """
    datacenter, name = parse_datacenter("source", _required(req, "source"))
    peer, source = parse_source(name) if may_name_peer else ("", parse_service("source", name))
    scope, name = parse_scope("destination", _required(req, "destination"))
    to = parse_service("destination", name)
    return ixn.Intention(
        source_namespace=source.namespace,
        source_name=source.name,
        source_peer=peer or UNSET,
        source_datacenter=datacenter or UNSET,
        source_type=SOURCE_DESTINATION if scope else ixn.SOURCE_CONSUL,
        destination_namespace=to.namespace,
        destination_name=to.name,
        destination_datacenter=scope.datacenter or UNSET,
        destination_group=scope.group or UNSET,
    )


def _required(req: ApiRequest, parameter: str) -> str:
    if not (name := req.first(parameter)):
        raise refused(f"required query parameter '{parameter}' not set")
    return name


def options_before_write(api: HttpApi, req: ApiRequest) -> dict[str, Any]:
    """Returns the options of a consistent read in the primary, which decides about intentions."""
    primary = api.config.identity.primary_datacenter or api.config.datacenter
    consistent = {"datacenter": primary, "require_consistent": True, "allow_stale": False}
    return query_options(req, api.config) | consistent


async def _find(api: HttpApi, options: dict[str, Any], pair: ixn.Intention) -> ixn.Intention | None:
    """Returns the intention with exactly these names, or None."""
    to = m.IntentionMatchEntry(pair.destination_namespace, pair.destination_name)
    rows, branches = await for_destination(api, options, to)
    require_known_there(scope_of(pair), options["datacenter"], branches)
    names = attrgetter("source_namespace", "source_peer", "destination_namespace", *_NAMES)
    wanted = [name or "" for name in names(pair)]
    found = (row for row in rows if [name or "" for name in names(row)] == wanted)
    return next((row for row in found if not row.names_partition), None)


async def for_destination(
    api: HttpApi, options: dict[str, Any], to: m.IntentionMatchEntry
) -> tuple[list[ixn.Intention], tuple[str, ...]]:
    """Returns a service's intentions for all datacenters in the order of precedence, and the branches."""
    query = m.IntentionQueryMatch(ixn.MATCH_DESTINATION, [to])
    request = m.IntentionQueryRequest(
        match=query, with_peers=True, with_datacenters=True, with_destinations=True, **options
    )
    out = await api.agent.rpc(methods.INTENTION_MATCH, request)
    return (out.matches or [None])[0] or [], out.branches or ()


def match(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Returns the intentions that apply to services, including wildcards.

    Proxies enforce the result for a destination without a datacenter, so it has only ordinary intentions.
    """
    options = query_options(req, api.config)
    by = req.params.get("by", [])
    if len(by) != 1:
        raise HttpError(500, "required query parameter 'by' not set")
    if by[0] not in (ixn.MATCH_SOURCE, ixn.MATCH_DESTINATION):
        raise HttpError(500, "'by' parameter must be one of 'source' or 'destination'")
    names = req.params.get("name")
    if not names:
        raise HttpError(500, "required query parameter 'name' not set")
    is_source = by[0] == ixn.MATCH_SOURCE
    parse = parse_datacenter if is_source else called_datacenter
    split = {name: parse("name", name) for name in names}
    has_sites = is_source or any(datacenter for datacenter, _ in split.values())
    entries = [parse_service("name", split[name][1]) for name in names]
    request = m.IntentionQueryRequest(
        match=m.IntentionQueryMatch(by[0], entries),
        with_peers=True,
        with_datacenters=True,
        with_destinations=has_sites or UNSET,
        with_people=True,
        **options,
    )

    def render(out: ixn.IndexedIntentionMatches) -> Response:
        matches = out.matches or []
        if len(matches) != len(names):
            raise HttpError(500, "internal error: match response count didn't match input count")

        def applying(name: str, rows: list[ixn.Intention]) -> list[ixn.Intention]:
            datacenter = split[name][0]
            branches = out.branches or ()
            if is_source:
                site = CallerSite.of(datacenter, request.datacenter, branches)
                return site.select(rows) if datacenter else rows
            if not datacenter:
                return list(map(as_ordinary, enforced_in(rows, request.datacenter)))
            require_known_there(Scope(datacenter), request.datacenter, branches)
            return enforced_in(rows, datacenter)

        found = {
            name: None if rows is None else Rows(applying(name, rows), view)
            for name, rows in zip(names, matches, strict=True)
        }
        return api.json(req, dict(sorted(found.items())), api.meta(out))

    return api.query(methods.INTENTION_MATCH, request, render, cache=INTENTION_MATCH)
