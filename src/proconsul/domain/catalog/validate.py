"""Rules for metadata and services, which all servers apply in the same way (`agent/structs/structs.go`)."""

import re
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any

from proconsul.domain.catalog.types import (
    API_GATEWAY,
    CONNECT_PROXY,
    DIRECT,
    INGRESS_GATEWAY,
    MESH_GATEWAY,
    META_WAN_FEDERATION,
    PERMISSIVE,
    STRICT,
    TRANSPARENT,
    ExposePath,
    NodeService,
    TransparentProxyConfig,
    Upstream,
    Weights,
)
from proconsul.domain.golang.parse import NESTING_MAX
from proconsul.util.address import host_port
from proconsul.util.goquote import go_quote
from proconsul.util.refusal import Refusal

_RESERVED_PREFIX = "consul-"
_PAIRS_MAX = 64
_KEY_LENGTH_MAX = 128
_VALUE_LENGTH_MAX = 512
_PORT_MAX = 65535
_SOCKET_BYTES_MAX = 107
"""Linux's limit for the path of a Unix socket."""
_SOCKET_MODE = re.compile(r"(0o?)?[0-7]{3}")
_PROBLEMS_MAX = 16
"""How many wrong upstreams or paths an error names."""
_QUOTED_CHARS_MAX = 64 * 1024
"""The most characters of a wrong key or value that an error quotes. Logs cut errors much earlier, so this cut
cannot expose a part of a secret there."""
_UUID_LENGTH = 36
_UUID_HYPHENS = (8, 13, 18, 23)
_HEX_DIGITS = frozenset("0123456789abcdefABCDEF")
_UUID_FORMAT = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_KEY_FORMAT = re.compile(r"[a-zA-Z0-9_-]+\Z")


def check_node_meta(meta: dict[str, str] | None, *, allow_reserved: bool = False) -> Refusal | None:
    """Returns what is wrong with a node's metadata, or None."""
    return _check_meta(meta, allow_reserved, frozenset())


def check_service_meta(kind: str, meta: dict[str, str] | None) -> Refusal | None:
    """Returns what is wrong with a service's metadata, or None. Mesh gateways may use a reserved key."""
    allowed = frozenset({META_WAN_FEDERATION}) if kind == MESH_GATEWAY else frozenset()
    return _check_meta(meta, False, allowed)


def _check_meta(
    meta: dict[str, str] | None, allow_reserved: bool, allowed: frozenset[str]
) -> Refusal | None:
    if not meta:
        return None
    if len(meta) > _PAIRS_MAX:
        return Refusal(f"Node metadata cannot contain more than {_PAIRS_MAX} key/value pairs")
    for key, value in sorted(meta.items()):  # sorted, so that every server names the same pair
        reason = _check_pair(key, value, allow_reserved or key in allowed)
        if reason:
            pair = f"('{key[:_QUOTED_CHARS_MAX]}', '{value[:_QUOTED_CHARS_MAX]}')"
            return Refusal(f"Couldn't load metadata pair {pair}: {reason}")
    return None


def _check_pair(key: str, value: str, allow_reserved: bool) -> Refusal | None:
    if not key:
        return Refusal("Key cannot be blank")
    if not _KEY_FORMAT.match(key):
        return Refusal("Key contains invalid characters")
    if len(key) > _KEY_LENGTH_MAX:
        return Refusal(f"Key is too long (limit: {_KEY_LENGTH_MAX} characters)")
    if key.startswith(_RESERVED_PREFIX) and not allow_reserved:
        return Refusal(f"Key prefix '{_RESERVED_PREFIX}' is reserved for internal use")
    if len(value.encode("utf-8", "surrogateescape")) > _VALUE_LENGTH_MAX:
        return Refusal(f"Value is too long (limit: {_VALUE_LENGTH_MAX} characters)")
    return None


def wrong_uuid(text: str) -> Refusal | None:
    """Returns what is wrong with a UUID, with hashicorp/go-uuid's text, or None."""
    if len(text) != _UUID_LENGTH:
        return Refusal("uuid string is wrong length")
    if any(text[at] != "-" for at in _UUID_HYPHENS):
        return Refusal("uuid is improperly formatted")
    digits = text.replace("-", "", len(_UUID_HYPHENS))
    for digit in digits:
        if digit not in _HEX_DIGITS:
            return Refusal(f"encoding/hex: invalid byte: U+{ord(digit):04X} {digit!r}")
    return None


def is_uuid(text: str) -> bool:
    """Returns True for a UUID, in upper or lower case."""
    return _UUID_FORMAT.fullmatch(text) is not None


def check_weights(weights: Weights | None) -> Refusal | None:
    """Returns what is wrong with DNS weights, or None."""
    if weights is None:
        return None
    if weights.passing < 1:
        return Refusal("Passing must be greater than 0")
    if weights.warning < 0:
        return Refusal("Warning must be greater or equal than 0")
    if weights.passing > 65535 or weights.warning > 65535:
        return Refusal("DNS Weight must be between 0 and 65535")
    return None


def free_form_problem(value: object, path: str, *, nulls: bool = True) -> Refusal | None:
    """Returns what Go's codec cannot read in free-form data, or None.

    If a Consul server finds such data in the log, it stops, and stops again after every start. Without
    `nulls`, null is also an error, as in the settings of proxies (`lib.MapWalk`).
    """
    problem = _free_form_problem(value, nulls, NESTING_MAX)
    return None if problem is None else Refusal(path + problem.reason)


def _free_form_problem(value: object, nulls: bool, levels: int) -> Refusal | None:
    """Returns the rest of the path and the problem. Keys may be long, so paths are built only for errors."""
    if not isinstance(value, (dict, list)):
        if value is None:
            return None if nulls else Refusal(" is null: leave it out")
        is_plain = isinstance(value, (str, bytes, int, float))
        return None if is_plain else Refusal(" is neither text nor number, list nor map")
    if not levels:  # the limit leaves room for the levels that a federation state adds to a gateway
        return Refusal(f" is below more than {NESTING_MAX} levels of lists and maps")
    is_map = isinstance(value, dict)
    items: Iterable[tuple[Any, object]] = (
        value.items() if isinstance(value, dict) else enumerate(value)
    )
    for key, item in items:
        if is_map and not isinstance(key, (str, bytes)):
            return Refusal(f": {key!r} is a key and no text")
        if (problem := _free_form_problem(item, nulls, levels - 1)) is not None:
            return (
                Refusal(f".{key[:_KEY_LENGTH_MAX]!s}{problem}")
                if is_map
                else Refusal(f"[{key}]{problem}")
            )
    return None


def mode_problems(
    mode: object, settings: TransparentProxyConfig | None, mutual_tls_mode: object = ""
) -> Iterator[str]:
    """Yields what is wrong with the settings for transparent mode, of a proxy or in the defaults."""
    if mode and mode not in (DIRECT, TRANSPARENT):
        yield f'Invalid Proxy Mode: {go_quote(str(mode))}. Must be "direct" or "transparent"'
    if settings and not 0 <= settings.outbound_listener_port <= _PORT_MAX:
        yield f"TransparentProxy.OutboundListenerPort must be between 0 and {_PORT_MAX}"
    if mutual_tls_mode and mutual_tls_mode not in (STRICT, PERMISSIVE):
        shown = go_quote(str(mutual_tls_mode))
        yield f'Invalid MutualTLSMode {shown}. Must be one of "", "strict", or "permissive".'


def check_service(service: NodeService) -> list[str]:
    """Returns all errors in the ports of a service, and in the definition of a proxy or gateway."""
    proxy = service.proxy
    kind = service.kind
    wrong = list(islice(_wrong_ports(service), _PROBLEMS_MAX))
    if proxy.config and (problem := free_form_problem(proxy.config, "Proxy.Config")):
        wrong.append(problem.reason)
    for at, upstream in enumerate(proxy.upstreams or ()):
        config = upstream.config
        if config and (problem := free_form_problem(config, f"Proxy.Upstreams[{at}].Config")):
            wrong.append(problem.reason)
    if proxy.access_logs:
        wrong += (f"Proxy.AccessLogs: {problem}" for problem in proxy.access_logs.problems())
    if problem := _socket_problem(proxy.local_service_socket_path or ""):
        wrong.append(f"Proxy.LocalServiceSocketPath {problem}")
    wrong += mode_problems(proxy.mode, proxy.transparent_proxy or None)
    if kind == CONNECT_PROXY:
        if not proxy.destination_service_name.strip():
            wrong.append(
                "Proxy.DestinationServiceName must be non-empty for Connect proxy services"
            )
        if proxy.destination_service_name == "*":
            wrong.append(
                "Proxy.DestinationServiceName must not be a wildcard for Connect proxy services"
            )
        if service.port == 0:
            wrong.append("Port must be set for a Connect proxy")
        if service.connect.native:
            wrong.append("A Proxy cannot also be Connect Native, only typical services")
        wrong += islice(_wrong_upstreams(proxy.upstreams or ()), _PROBLEMS_MAX)
        wrong += islice(_wrong_paths(proxy.expose.paths or ()), _PROBLEMS_MAX)
    elif service.connect.native and not (service.port or service.socket_path):
        wrong.append("Port or SocketPath must be set for a Connect native service.")
    if service.is_gateway:
        if service.port == 0 and kind not in (INGRESS_GATEWAY, API_GATEWAY):
            wrong.append(f"Port must be non-zero for a {kind}")
        if service.connect.sidecar_service is not None:
            wrong.append(f"A {kind} cannot have a sidecar service defined")
        for name, value in (
            ("DestinationServiceName", proxy.destination_service_name),
            ("DestinationServiceID", proxy.destination_service_id),
            ("LocalServiceAddress", proxy.local_service_address),
            ("LocalServicePort", proxy.local_service_port),
            ("LocalServiceSocketPath", proxy.local_service_socket_path),
            ("Upstreams", proxy.upstreams),
            ("Mode", proxy.mode == TRANSPARENT),
        ):
            if value:
                wrong.append(f"The Proxy.{name} configuration is invalid for a {kind}")
    return wrong


def _wrong_ports(service: NodeService) -> Iterator[str]:
    names = set[str]()
    for at, row in enumerate(service.ports or ()):
        if not row.name.strip() or row.name.lower() in names:
            yield f"Ports[{at}] needs a Name of its own"
        if not 0 < row.port <= _PORT_MAX:
            yield f"Ports[{at}].Port must be between 1 and {_PORT_MAX}"
        if row.default and row.port != service.port:
            yield f"Ports[{at}] cannot be the default beside port {service.port}: keep one of them"
        names.add(row.name.lower())


def _wrong_upstreams(upstreams: Iterable[Upstream]) -> Iterator[str]:
    """Yields errors for upstreams without a destination, and for duplicates."""
    keys: set[tuple[str, ...]] = set()
    listeners: set[str] = set()
    for upstream in upstreams:
        if upstream.centrally_configured:
            # Consul's transparent proxies add these, without a listener.
            continue
        if (problem := _upstream_problem(upstream)) is not None:
            yield problem.reason
            continue
        transport = "/udp" if upstream.device_udp else ""
        key = (
            upstream.destination_type, upstream.destination_name,
            upstream.destination_namespace, upstream.datacenter, upstream.destination_peer or "",
            f"{upstream.device_port or 0}{transport}",
        )  # fmt: skip
        address = upstream.local_bind_socket_path or host_port(
            (upstream.local_bind_address or "127.0.0.1", upstream.local_bind_port)
        )
        address += transport
        if key in keys:
            shown = "[type={}, name={}, namespace={}, datacenter={}]".format(*map(go_quote, key))
            yield f"upstreams cannot contain duplicates of {shown}"
        elif address in listeners:
            yield (
                "upstreams cannot contain duplicates by local bind address and port; "
                f"{go_quote(address)} is specified twice"
            )
        else:
            listeners.add(address)
        keys.add(key)


def _upstream_problem(upstream: Upstream) -> Refusal | None:
    if upstream.destination_type not in {"", "service", "prepared_query"}:
        return Refusal(f"unknown upstream destination type: {go_quote(upstream.destination_type)}")
    if not upstream.destination_name:
        return Refusal("upstream destination name cannot be empty")
    if upstream.destination_name == "*":
        return Refusal("upstream destination name cannot be a wildcard")
    if upstream.destination_peer and upstream.datacenter:
        return Refusal("upstream cannot specify both destination peer and datacenter")
    if upstream.destination_peer and upstream.destination_type == "prepared_query":
        return Refusal(
            "a prepared query cannot have a destination peer: name the peer in the query"
        )
    if not 0 <= (upstream.device_port or 0) <= _PORT_MAX:
        return Refusal(f"upstream device port must be between 1 and {_PORT_MAX}")
    path = upstream.local_bind_socket_path or ""
    if upstream.device_udp and (path or not upstream.device_port):
        return Refusal(
            "an upstream for UDP needs a device port, and a local port instead of a socket"
        )
    mode = upstream.local_bind_socket_mode
    if upstream.local_bind_port == 0 and not path:
        return Refusal("upstream local bind port cannot be zero")
    if upstream.local_bind_port and path:
        return Refusal(
            "only one of upstream local bind port or local socket path can be defined and nonzero"
        )
    if mode and (not _SOCKET_MODE.fullmatch(mode) or path[:1] in ("", "@")):
        return Refusal(
            'upstream local bind socket mode must be octal, such as "0660", and needs the path of a file'
        )
    problem = _socket_problem(path)
    return problem and Refusal(f"upstream local bind socket path {problem}")


def _socket_problem(path: str) -> Refusal | None:
    if not path.isprintable() or len(path.encode()) > _SOCKET_BYTES_MAX:
        return Refusal(f"must be printable and have at most {_SOCKET_BYTES_MAX} bytes")
    return None


def _wrong_paths(paths: Iterable[ExposePath]) -> Iterator[str]:
    """Yields errors for HTTP paths that a proxy cannot expose."""
    ports = dict[int, str]()
    for exposed in paths:
        if not exposed.path:
            yield "expose.paths: empty path exposed"
        if ports.get(exposed.listener_port) == exposed.path:  # today, it may be on several ports
            yield "expose.paths: duplicate paths exposed"
        if exposed.listener_port in ports:
            yield "expose.paths: duplicate listener ports exposed"
        if not 0 < exposed.listener_port <= _PORT_MAX:
            yield f"expose.paths: invalid listener port: {exposed.listener_port}"
        if exposed.protocol.lower() not in {"", "http", "http2"}:
            yield (
                f"protocol '{exposed.protocol.lower()}' not supported for path: {exposed.path}, "
                "must be in: [http http2]"
            )
        ports[exposed.listener_port] = exposed.path
