"""How the model of Envoy reads its resources: addresses, endpoints, filter chains and RBAC."""

import re
import zlib
from collections.abc import Sequence
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import Any

from envoy.config.core.v3.health_check_pb2 import UNHEALTHY
from google.protobuf import symbol_database

from proconsul.util.address import Address

_SNI = 0
_ALPN = 16


@lru_cache(1024)
def decode(type_url: str, body: bytes) -> Any:
    return symbol_database.Default().GetSymbol(type_url.rpartition("/")[2]).FromString(body)


def settings(extension: Any) -> Any:
    return decode(extension.typed_config.type_url, extension.typed_config.value)


def socket_port(path: str) -> Address:
    """A Unix socket is a port on the loopback interface, above those of TCP."""
    return "127.0.0.1", 65536 + zlib.crc32(path.encode())


def address(owner: Any) -> Address:
    if path := owner.address.pipe.path:
        return socket_port(path)
    return owner.address.socket_address.address, owner.address.socket_address.port_value


def has_healthy(assignment: Any) -> bool:
    rows = (row for group in assignment.endpoints for row in group.lb_endpoints)
    return any(row.health_status != UNHEALTHY for row in rows)


def usable(assignment: Any) -> list[Address]:
    """Returns the healthy endpoints of the first priority that has some, or else all (panic mode)."""
    groups = [group.lb_endpoints for group in assignment.endpoints]
    healthy = ([row for row in group if row.health_status != UNHEALTHY] for group in groups)
    chosen = next(filter(None, healthy), [row for group in groups for row in group])
    return [address(row.endpoint) for row in chosen]


def parse_hello(record: bytes) -> tuple[str, tuple[str, ...]]:
    """Returns the server name and the protocols of a ClientHello (RFC 8446, 4.1.2)."""
    rest = record[43:]
    for width in (1, 2, 1):  # the session, the ciphers and the compression methods
        _, rest = _vector(rest, width)
    rest = rest[2:]
    extensions = {_SNI: b"", _ALPN: b""}
    protocols = []
    while rest:
        kind = int.from_bytes(rest[:2])
        extensions[kind], rest = _vector(rest[2:], 2)
    rest = extensions[_ALPN][2:]
    while rest:
        protocol, rest = _vector(rest, 1)
        protocols.append(protocol.decode())
    return extensions[_SNI][5:].decode().lower(), tuple(protocols)


def _vector(data: bytes, width: int) -> tuple[bytes, bytes]:
    end = width + int.from_bytes(data[:width])
    return data[width:end], data[end:]


def select_chain(listener: Any, transport: str, name: str, protocols: tuple[str, ...]) -> Any:
    """The most specific server name decides first, then the transport, and then the protocol."""
    wildcards = [f"*{name[at:]}" for at, character in enumerate(name) if character == "."]
    chains = list(listener.filter_chains)
    for field, values in (
        ("server_names", [name, *wildcards]),
        ("transport_protocol", [transport]),
        ("application_protocols", protocols),
    ):
        listed = [(chain, getattr(chain.filter_chain_match, field) or [""]) for chain in chains]
        listed = [(chain, [own] if isinstance(own, str) else own) for chain, own in listed]
        fitting = ([chain for chain, own in listed if value in own] for value in (*values, ""))
        chains = next(filter(None, fitting), [])
    return chains[0] if chains else listener.default_filter_chain


def expects_mark(listener: Any) -> bool:
    """Returns True if the listener demands a PROXY header."""
    return any(entry.name.endswith(".proxy_protocol") for entry in listener.listener_filters)


def marks(cluster: Any, endpoint: Any) -> int:
    """Returns the number of PROXY headers with which connections to this endpoint begin."""
    own = dict(endpoint.metadata.filter_metadata.get("envoy.transport_socket_match") or {})
    for entry in cluster.transport_socket_matches:
        if dict(entry.match).items() <= own.items():
            return _headers(entry.transport_socket)
    return 0


def _headers(socket: Any) -> int:
    if not socket.name.endswith(".upstream_proxy_protocol"):
        return 0
    return 1 + _headers(settings(socket).transport_socket)


def relays(cluster: Any, assignment: Any) -> list[tuple[Address, int]]:
    """Returns the endpoints that get PROXY headers, and how many, in the order of their priorities."""
    rows = (row for group in assignment.endpoints for row in group.lb_endpoints)
    return [(address(row.endpoint), count) for row in rows if (count := marks(cluster, row))]


def response(filters: dict[str, Any]) -> bytes:
    """Returns what a chain that forwards nothing responds to a ClientHello."""
    if manager := filters.get("http_connection_manager"):
        if manager.route_config.virtual_hosts or manager.HasField("rds"):
            raise NotImplementedError("the model of Envoy has no HTTP routes for a ClientHello")
        return f"HTTP/1.1 400 Bad Request\r\nserver: {manager.server_name}\r\n\r\n".encode()
    direct = filters.get("direct_response")
    return direct.response.inline_string.encode() if direct else b""


def allows(rules: Any, caller: str) -> bool:
    is_listed = any(has_principal(policy, caller) for policy in rules.policies.values())
    return is_listed == (rules.action == rules.ALLOW)


def has_principal(policy: Any, caller: str) -> bool:
    return any(_is_principal(entry, caller) for entry in policy.principals)


def admits(rules: Any, host: str, server_name: str) -> bool:
    """Evaluates the RBAC filter by which a gateway knows its callers."""
    assert rules.action == rules.ALLOW
    return any(
        any(entry.any or _is_in(host, entry.direct_remote_ip) for entry in policy.principals)
        and any(
            entry.any or matches(entry.requested_server_name, server_name)
            for entry in policy.permissions
        )
        for policy in rules.policies.values()
    )


def admits_names(
    guard: Any, uris: Sequence[str], dns: Sequence[str] = (), subject: str = ""
) -> bool:
    """Evaluates an RBAC filter that has a matcher for the names of a certificate."""
    inputs = {"UriSanInput": ",".join(uris), "DnsSanInput": ",".join(dns), "SubjectInput": subject}
    (rule,) = guard.matcher.matcher_list.matchers
    return (
        _holds(rule.predicate, inputs)
        and settings(rule.on_match.action).action == guard.rules.ALLOW
    )


def _holds(predicate: Any, inputs: dict[str, str]) -> bool:
    match predicate.WhichOneof("match_type"):
        case "and_matcher":
            return all(_holds(part, inputs) for part in predicate.and_matcher.predicate)
        case "not_matcher":
            return not _holds(predicate.not_matcher, inputs)
        case "single_predicate":
            single = predicate.single_predicate
            return matches(single.value_match, inputs[settings(single.input).DESCRIPTOR.name])
        case unknown:
            raise NotImplementedError(f"the model of Envoy has no predicate {unknown}")


def _is_in(host: str, block: Any) -> bool:
    return ip_address(host) in ip_network((block.address_prefix, block.prefix_len.value))


def _is_principal(principal: Any, caller: str) -> bool:
    match principal.WhichOneof("identifier"):
        case "and_ids":
            return all(_is_principal(part, caller) for part in principal.and_ids.ids)
        case "or_ids":
            return any(_is_principal(part, caller) for part in principal.or_ids.ids)
        case "not_id":
            return not _is_principal(principal.not_id, caller)
        case "authenticated":
            return matches(principal.authenticated.principal_name, caller)
        case unknown:
            raise NotImplementedError(f"the model of Envoy has no principal {unknown}")


def matches(matcher: Any, text: str) -> bool:
    pattern = {
        "exact": re.escape(matcher.exact),
        "prefix": f"{re.escape(matcher.prefix)}.*",
        "suffix": f".*{re.escape(matcher.suffix)}",
        "contains": f".*{re.escape(matcher.contains)}.*",
        "safe_regex": matcher.safe_regex.regex,
    }[matcher.WhichOneof("match_pattern")]
    return re.fullmatch(pattern, text, re.IGNORECASE if matcher.ignore_case else 0) is not None
