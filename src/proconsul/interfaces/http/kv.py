"""`/v1/kv/` (`agent/kvs_endpoint.go`)."""

from typing import Any
from urllib.parse import unquote, urlencode

import msgspec

from proconsul.domain.base import bytes_of
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.kv.types import (
    KV_CAS,
    KV_DELETE,
    KV_DELETE_CAS,
    KV_DELETE_TREE,
    KV_LOCK,
    KV_SET,
    KV_UNLOCK,
    DirEntry,
    IndexedDirEntries,
    IndexedKeyList,
    KeyListRequest,
    KeyRequest,
    KVSRequest,
)
from proconsul.interfaces.http.api import KV_HINT, HandlerResult, HttpApi, complete, too_large
from proconsul.interfaces.http.errors import bad_request
from proconsul.interfaces.http.json_body import Rows
from proconsul.interfaces.http.options import query_options
from proconsul.interfaces.http.query import (
    ApiRequest,
    clean_path,
    is_clean,
    is_escaped,
    split_target,
)
from proconsul.interfaces.http.responses import redirect
from proconsul.interfaces.http.shapes.catalog import KVPair
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.runtime.encoder import SHORT_BYTES

# Clients may store anything as a value: no browser may show it as if it were a page of this agent.
_RAW_HEAD = (
    b"Content-Security-Policy: sandbox\r\nContent-Type: text/plain\r\n"
    b"X-Content-Type-Options: nosniff\r\n"
)


def entry_view(row: DirEntry) -> KVPair:
    """Returns the JSON form of an entry."""
    value = bytes_of(row.raw_value) or None  # Go's codec reads empty bytes as nil
    session = row.session or msgspec.UNSET
    return KVPair(
        row.lock_index, row.key, row.flags, value, session, row.create_index, row.modify_index
    )


def entry_size(row: DirEntry) -> int:
    """Returns the length of the strings and bytes in an entry, for `Rows.size`."""
    return len(row.key) + len(row.raw_value) + len(row.session)


def get(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Reads a key, or all keys with a prefix."""
    options = query_options(req, api.config)
    if not is_clean(req.path) and not is_escaped(req.request):
        return _get_or_redirect(api, req, options)
    return _read(api, req, options)


async def _get_or_redirect(api: HttpApi, req: ApiRequest, options: dict[str, Any]) -> Response:
    """Reads a key with `//` or `..` in it, if it exists.

    Otherwise it redirects to the clean key, on which clients rely: Consul does so with all of them.
    """
    without_wait = {
        k: v for k, v in options.items() if k not in {"min_query_index", "max_query_time_ns"}
    }
    try:
        if req.has("keys") or req.has("recurse"):
            listed = KeyListRequest(prefix=req.rest, separator="/", **without_wait)
            exists = bool((await api.agent.rpc(methods.KVS_LIST_KEYS, listed)).keys)
        else:
            key_request = KeyRequest(key=req.rest, **without_wait)
            exists = bool((await api.agent.rpc(methods.KVS_GET, key_request)).entries)
    except PermissionDeniedError:
        exists = False
    if exists:
        return await complete(_read(api, req, options))
    return redirect(clean_path(req.path), split_target(req.request.target)[1], req.request)


def _read(api: HttpApi, req: ApiRequest, options: dict[str, Any]) -> HandlerResult:
    return _list_keys(api, req, options) if req.has("keys") else _get(api, req, options)


def _get(api: HttpApi, req: ApiRequest, options: dict[str, Any]) -> HandlerResult:
    request = KeyRequest(key=req.rest, **options)
    if req.params and req.has("recurse"):

        def render_tree(out: IndexedDirEntries) -> Response:
            head = api.meta(out)
            if not out.entries:
                return Response(404, b"", head)
            return api.json(req, Rows(out.entries, entry_view, entry_size), head, cache=True)

        return api.query(methods.KVS_LIST, request, render_tree, heed_max_stale=False)
    req.required_rest("Missing key name")

    def render(out: IndexedDirEntries) -> Response:
        head = api.meta(out)
        if not out.entries:
            return Response(404, b"", head)
        if req.params and req.has("raw"):
            return Response(200, out.entries[0].value, head + _RAW_HEAD)
        if len(out.entries[0].raw_value) > SHORT_BYTES:
            return api.json(req, Rows(out.entries, entry_view, entry_size), head, cache=True)
        return api.json(req, [entry_view(out.entries[0])], head)

    return api.query(methods.KVS_GET, request, render, heed_max_stale=False)


def _list_keys(api: HttpApi, req: ApiRequest, options: dict[str, Any]) -> HandlerResult:
    # Consul once misspelt the parameter, and still takes both.
    separator = req.first("separator") if req.has("separator") else req.first("seperator")
    request = KeyListRequest(prefix=req.rest, separator=separator, **options)

    def render(out: IndexedKeyList) -> Response:
        head = api.meta(out)
        if not out.keys and req.rest:
            return Response(404, b"", head)
        return api.json(req, Rows(out.keys or [], size=len), head, cache=True)

    return api.query(methods.KVS_LIST_KEYS, request, render, heed_max_stale=False)


def put(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Writes the body as the value of a key."""
    write = _write_options(api, req)
    req.required_rest("Missing key name")
    if not api.config.disable_kv_key_validation and _is_misleading(req.rest):
        raise bad_request(
            'invalid key name: it has ".." as a segment, or begins or ends with a space. '
            "Use another name, or set disable_kv_key_validation"
        )
    op = KV_SET
    flags = 0
    expected_index = 0
    session = ""
    if req.params:
        _refuse_conflicting(req, "cas", "acquire", "release")
        flags = req.uint64("flags") if req.has("flags") else 0
        if req.has("cas"):
            op = KV_CAS
            expected_index = req.uint64("cas")
        for name, locking in (("acquire", KV_LOCK), ("release", KV_UNLOCK)):
            if req.has(name):
                op = locking
                session = req.first(name)
    limit = api.config.limits.kv_max_value_size
    value = req.request.body
    if len(value) > limit:
        return too_large(len(value), limit, KV_HINT)
    entry = DirEntry.of(req.rest, value, flags=flags, modify_index=expected_index, session=session)
    return _apply(api, req, KVSRequest(op=op, dir_ent=entry, **write))


def delete(api: HttpApi, req: ApiRequest) -> HandlerResult:
    """Deletes a key, or all keys with a prefix."""
    write = _write_options(api, req)
    _refuse_conflicting(req, "recurse", "cas")
    op = KV_DELETE
    expected_index = 0
    if req.has("recurse"):
        op = KV_DELETE_TREE
    else:
        req.required_rest("Missing key name")
    if req.has("cas"):
        op = KV_DELETE_CAS
        expected_index = req.uint64("cas")
    entry = DirEntry(key=req.rest, modify_index=expected_index)
    return _apply(api, req, KVSRequest(op=op, dir_ent=entry, **write))


def _write_options(api: HttpApi, req: ApiRequest) -> dict[str, str]:
    """Returns the datacenter and the token. As in Consul, invalid options of reads are refused, too."""
    options = query_options(req, api.config)
    return {"datacenter": options["datacenter"], "token": options.get("token", "")}


async def _apply(api: HttpApi, req: ApiRequest, request: KVSRequest) -> Response:
    done = await api.agent.rpc(methods.KVS_APPLY, request)
    conditional = request.op in {KV_CAS, KV_DELETE_CAS, KV_LOCK, KV_UNLOCK}
    return api.json(req, bool(done) or not conditional)


def _is_misleading(key: str) -> bool:
    """True if programs that make a path or a URL of the key would reach something else (CVE-2025-11392)."""
    return key != key.strip(" ") or "/../" in f"/{unquote(key)}/"


def _refuse_conflicting(req: ApiRequest, *names: str) -> None:
    if sum(1 for name in names if req.has(name)) > 1:
        shown = urlencode(sorted(req.params.items()), doseq=True, errors="surrogateescape")
        raise bad_request("Conflicting flags: " + shown)
