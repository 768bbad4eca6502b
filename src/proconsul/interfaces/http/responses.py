"""Responses in Consul's form: JSON as Go encodes it, and blocks of headers."""

import hashlib
import re
from collections.abc import Iterable
from urllib.parse import quote
lazy from html import escape

from proconsul.domain.options import CatalogMeta, QueryMeta
from proconsul.interfaces.http.query import LIST_CHARS_MAX, ApiRequest
from proconsul.net.http import Request, Response

JSON_HEAD = b"Content-Type: application/json\r\n"
VARY_HEAD = b"Vary: Accept-Encoding\r\n"

_KEY_BYTES_MAX = 512
"""The key of a longer query is a digest, because keys are stored and their size is not counted."""
_NOT_IN_KEY = frozenset({"index", "wait", "token", "pretty"})


_CONTACT = re.compile(rb"X-Consul-Knownleader: \w+\r\nX-Consul-Lastcontact: \d+\r\n")
_META_HEAD = (
    b"%bX-Consul-Index: %d\r\nX-Consul-Knownleader: %b\r\nX-Consul-Lastcontact: %d\r\n"
    b"X-Consul-Query-Backend: %b\r\n%b%b"
)
_FILTERED_HEAD = b"X-Consul-Results-Filtered-By-Acls: true\r\n"


def meta_head(meta: QueryMeta, consistency: str = "") -> bytes:
    """Returns the X-Consul headers of a query's response.

    An index of 0 becomes 1, since clients that wait for "newer than 0" would never wait.
    """
    last_contact_ms = max(meta.last_contact_ns, 0) // 1_000_000
    effective = (
        b"X-Consul-Effective-Consistency: %b\r\n" % consistency.encode() if consistency else b""
    )
    return _META_HEAD % (
        effective,
        meta.index or 1,
        b"true" if meta.known_leader else b"false",
        last_contact_ms,
        meta.BACKEND,
        _FILTERED_HEAD if meta.is_filtered else b"",
        _missing_head(meta.missing_members)
        if isinstance(meta, CatalogMeta) and meta.missing_members
        else b"",
    )


def _missing_head(members: Iterable[str]) -> bytes:
    names = ",".join(quote(name, safe="") for name in members)
    return b"X-Proconsul-Missing-Datacenters: %b\r\n" % names.encode()


def filtered_head(is_filtered: bool) -> bytes:
    """Returns the header which says that ACLs have hidden rows, or nothing."""
    return _FILTERED_HEAD if is_filtered else b""


def meta_view(meta: QueryMeta, consistency: str = "") -> dict[str, object]:
    """Returns the fields with which some responses repeat the X-Consul headers in their JSON."""
    return {
        "Index": meta.index,
        "LastContact": meta.last_contact_ns,
        "KnownLeader": meta.known_leader,
        "ConsistencyLevel": consistency or meta.consistency_level,
        **({"ResultsFilteredByACLs": True} if meta.is_filtered else {}),
    }


def contact_head(known_leader: bool, last_contact_ns: int) -> bytes:
    """Returns those of the X-Consul headers that tell how current the response is."""
    return b"X-Consul-Knownleader: %b\r\nX-Consul-Lastcontact: %d\r\n" % (
        b"true" if known_leader else b"false",
        max(last_contact_ns, 0) // 1_000_000,
    )


def without_contact(head: bytes) -> tuple[bytes, bytes] | None:
    """Returns the headers before and after those of `contact_head`; None if `head` has none of these."""
    found = _CONTACT.search(head)
    return None if found is None else (head[: found.start()], head[found.end() :])


FAILED_QUERY_HEAD = meta_head(QueryMeta())
"""The headers of a query that failed."""


def accepts_gzip(value: str) -> bool:
    """Returns True if an Accept-Encoding header allows gzip (a weight of 0 forbids it)."""
    for part in value[:LIST_CHARS_MAX].split(","):
        coding, _, weight = part.partition(";")
        if coding.strip().lower() == "gzip":
            q = weight.strip().lower().removeprefix("q=").strip()
            return q not in {"0", "0.0", "0.00", "0.000"}
    return False


def cache_key(req: ApiRequest) -> object:
    """Returns a key that is the same for all requests that ask for the same thing.

    It consists of the path and the parameters, without the token and those about waiting.
    """
    key: object = req.path
    if req.params:
        params = tuple((k, tuple(v)) for k, v in req.params.items() if k not in _NOT_IN_KEY)
        key = (req.path, params) if params else req.path
    if len(req.request.target) > _KEY_BYTES_MAX:
        return hashlib.sha256(repr(key).encode()).digest()
    return key


def redirect(path: str, query: bytes, request: Request) -> Response:
    """Returns a redirect to another path of this agent, in the form of Go's ServeMux.

    A write gets 307, as from today's Consul. After a 301, Go's client would send a GET and report success.
    """
    location = quote(path.encode("utf-8", "surrogateescape"), safe="/$&+,:;=@!'()*~")
    if query:
        location += "?" + query.decode("latin-1")
    head = f"Location: {location}\r\n".encode("latin-1")
    if request.method not in {"GET", "HEAD"}:
        return Response(307, b"", head)
    body = (
        f'<a href="{escape(location)}">Moved Permanently</a>.\n\n'
        if request.method == "GET"
        else ""
    )
    return Response(
        301, body.encode("latin-1"), head + b"Content-Type: text/html; charset=utf-8\r\n"
    )
