"""Query parameters and headers that all reads have in common (`parse` in Consul's `http.go`)."""

from typing import Any

from msgspec import UNSET, UnsetType

from proconsul.agent.access import TOKEN_CHARS_MAX
from proconsul.config.runtime import RuntimeConfig
from proconsul.domain.errors import AclNotFoundError
from proconsul.domain.options import QuerySource
from proconsul.interfaces.http.errors import bad_request
from proconsul.interfaces.http.query import LIST_CHARS_MAX, ApiRequest, parse_uint64
from proconsul.util import unsupported
from proconsul.util.gobool import parse_bool
from proconsul.util.goquote import go_quote

SECOND_NS = 1_000_000_000
_SHOWN_CHARS_MAX = 128
"""How much of an invalid value an error quotes."""


def token_of(req: ApiRequest, config: RuntimeConfig) -> str:
    """Returns the request's token, or the agent's default. Raises `AclNotFoundError`."""
    if token := req.token():
        if len(token) > TOKEN_CHARS_MAX:
            raise AclNotFoundError
        return token
    return config.default_token()


def query_options(req: ApiRequest, config: RuntimeConfig) -> dict[str, Any]:
    """Returns the keyword arguments for a `QueryOptions` with a datacenter. Raises `HttpError`."""
    params = req.params
    options: dict[str, Any] = {"datacenter": config.datacenter}
    if token := token_of(req, config):
        options["token"] = token
    cache_control = req.request.header(b"cache-control")
    if not params:
        if config.discovery_max_stale_s > 0:
            _default_consistency(req, config, options)
        if cache_control:
            _cache_control(cache_control, options)
        return options
    if datacenter := req.first("dc"):
        options["datacenter"] = datacenter
    if expression := req.first("filter"):
        options["filter"] = expression
    _consistency(req, config, options)
    if cache_control:
        _cache_control(cache_control, options)
    if "wait" in params or "index" in params:
        wait_ns, index = wait_options(req)
        if wait_ns:
            options["max_query_time_ns"] = wait_ns
        if index:
            options["min_query_index"] = index
    return options


def wait_options(req: ApiRequest) -> tuple[int, int]:
    """Returns `?wait` in nanoseconds and `?index`. Each is 0 if it is missing."""
    wait_ns = req.duration_ns("wait", "Invalid wait time")
    if not (raw := req.first("index")):
        return wait_ns, 0
    index = parse_uint64(raw)
    if index is None:
        raise bad_request("Invalid index")
    return wait_ns, index


def _consistency(req: ApiRequest, config: RuntimeConfig, options: dict[str, Any]) -> None:
    explicit = False
    if "stale" in req.params:
        options["allow_stale"] = explicit = True
    if "consistent" in req.params:
        options["require_consistent"] = explicit = True
    if "leader" in req.params:
        explicit = True
    if "cached" in req.params:
        options["use_cache"] = explicit = True
    if raw := req.first("max_stale"):
        complaint = f"Invalid max_stale value {go_quote(raw[:_SHOWN_CHARS_MAX])}"
        max_stale_ns = req.duration_ns("max_stale", complaint)
        options["max_stale_duration_ns"] = max_stale_ns
        if max_stale_ns > 0:
            options["allow_stale"] = explicit = True
    if not explicit:
        _default_consistency(req, config, options)
    if "require_consistent" in options:
        for option, name in (("allow_stale", "stale"), ("use_cache", "cached")):
            if option in options:
                raise bad_request(
                    f"Cannot specify ?{name} with ?consistent, conflicting semantics."
                )


def _default_consistency(req: ApiRequest, config: RuntimeConfig, options: dict[str, Any]) -> None:
    if config.discovery_max_stale_s > 0 and req.path.startswith(("/v1/catalog", "/v1/health")):
        options["max_stale_duration_ns"] = int(config.discovery_max_stale_s * 1e9)
        options["allow_stale"] = True


def _cache_control(header: str, options: dict[str, Any]) -> None:
    for raw in header[:LIST_CHARS_MAX].lower().split(","):
        directive = raw.strip()
        if directive == "must-revalidate":
            options["must_revalidate"] = True
        elif directive.startswith("max-age="):
            age_ns = _seconds_ns(directive.removeprefix("max-age="))
            options["max_age_ns"] = age_ns
            if age_ns == 0:
                options["must_revalidate"] = True
        elif directive.startswith("stale-if-error="):
            options["stale_if_error_ns"] = _seconds_ns(directive.removeprefix("stale-if-error="))


def _seconds_ns(text: str) -> int:
    digits = text.removeprefix("-").removeprefix("+")
    if not digits.isascii() or not digits.isdigit() or len(text) > 19:
        raise bad_request("Invalid Cache-Control header.")
    return int(text) * SECOND_NS


def query_source(req: ApiRequest, config: RuntimeConfig) -> QuerySource:
    """Returns the node, from `?near`, by whose distance results are sorted. `_agent` is this node."""
    near = req.first("near")
    return QuerySource(
        datacenter=req.first("dc") or config.datacenter,
        node=config.node_name if near == "_agent" else near,
        ip=req.source_ip(),
    )


def query_peer(req: ApiRequest) -> str | UnsetType:
    """Returns the peer, from `?peer`, whose rows are read. The operation must declare it."""
    return req.first("peer") or UNSET


def meta_filters(req: ApiRequest) -> dict[str, str] | None:
    """Returns the pairs of `?node-meta=key:value`, which may be repeated."""
    pairs = req.params.get("node-meta")
    if pairs is None:
        return None
    split = (pair.partition(":") for pair in pairs)
    return {key: value for key, _, value in split}


def consistency_of(options: Any) -> str:
    """Returns the value of `X-Consul-Effective-Consistency` for a request's options."""
    if options.allow_stale:
        return "stale"
    return "consistent" if options.require_consistent else "leader"


_PARAMETERS = {
    "ns": "namespace", "partition": "partition", "ap": "partition",
    "sameness-group": "sameness_group", "sg": "sameness_group",
}  # fmt: skip
"""Parameters that name a place outside this datacenter, with the fields that mean the same."""


def refuse_other_places(
    req: ApiRequest, pattern: str, *, takes_peer: bool, ignores_namespace: bool
) -> None:
    """Raises `HttpError` if a request names a namespace, a partition or a peer that the route would ignore.

    The request would otherwise read or write something that the client does not mean. A read of all
    namespaces or partitions (`*`) reads the only one.
    """
    if not takes_peer and any(req.params.get("peer", ())):
        raise bad_request(
            f'Bad request: Invalid query parameter: "peer" - {pattern} has no rows of peers: omit it'
        )
    given = []
    if value := req.request.header(b"x-consul-namespace"):
        given.append(('header: "X-Consul-Namespace"', "namespace", value))
    if value := req.request.header(b"x-consul-partition"):
        given.append(('header: "X-Consul-Partition"', "partition", value))
    for name in req.params:
        if field := _PARAMETERS.get(name):
            given += [(f'query parameter: "{name}"', field, value) for value in req.params[name]]
    for source, field, value in given:
        if field == "namespace" and ignores_namespace:
            continue
        reads_all = value == "*" and req.request.method == "GET"
        if not unsupported.asks_nothing(field, "default" if reads_all else value):
            raise bad_request(f"Bad request: Invalid {source} - {unsupported.explain_field(field)}")


def is_set(req: ApiRequest, name: str) -> bool:
    """Reads a switch, which is on if it has no value, or one that Go's ParseBool reads as true.

    Raises `HttpError` for a value that is not a boolean, and for values that contradict each other.
    """
    values = {parse_bool(value or "true") for value in req.params.get(name, ())}
    if None in values or len(values) > 1:
        raise bad_request(f"?{name} must be either true or false")
    return True in values
