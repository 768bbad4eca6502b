"""Parses names within Consul's domain into lookups (`doDispatch` in agent/dns.go), without I/O."""

from __future__ import annotations

import binascii

from msgspec import Struct

from proconsul.wire import dns

_KINDS = frozenset({"service", "connect", "ingress", "node", "query", "addr"})


class ServiceQuestion(Struct, frozen=True):
    """`[tag.]name.service[.dc]`, `_name._tag[.service][.dc]`, `name.connect`, `name.ingress`."""

    service: str
    datacenter: str
    tag: str = ""
    connect: bool = False
    ingress: bool = False
    may_fail_over: bool = False
    """True if the name has no datacenter."""


class NodeLookup(Struct, frozen=True):
    """`name.node[.dc]`."""

    node: str
    datacenter: str


class QueryLookup(Struct, frozen=True):
    """`name.query[.dc]`."""

    query: str
    datacenter: str


class AddressLookup(Struct, frozen=True):
    """`c0a80001.addr[.dc]`: the name contains the address. It is empty if its length is wrong."""

    address: bytes


Lookup = ServiceQuestion | NodeLookup | QueryLookup | AddressLookup


def lookup_of(labels: dns.Name, qtype: int, datacenter: str) -> Lookup | None:
    """Returns the lookup that `labels` (in lower case, without the domain) ask for, if any.

    `datacenter` is the agent's own. It is used for names that do not contain one.
    """
    texts = [dns.label_text(label) for label in labels]
    for at in range(len(texts) - 1, -1, -1):
        if texts[at] in _KINDS:
            return _of_kind(texts[at], texts[:at], texts[at + 1 :], datacenter)
        # In questions for SRV records, the word "service" may be missing.
        if qtype == dns.SRV and texts[at].startswith("_"):
            return _of_kind("service", texts[: at + 1], texts[at + 1 :], datacenter)
    return None


def datacenter_above(labels: dns.Name, datacenter: str) -> str | None:
    """Returns the datacenter if `labels` are only the end of longer names, such as `service.dc1`.

    Other examples are the domain itself, `dc1`, `service` and `_tcp.service`.
    """
    texts = [dns.label_text(label) for label in labels]
    if texts and texts[0].startswith("_"):
        del texts[0]
        if texts and texts[0] == "service":
            del texts[0]
    elif texts and texts[0] in _KINDS:
        del texts[0]
    if len(texts) > 1:
        return None
    return texts[0] if texts else datacenter


def _of_kind(kind: str, parts: list[str], suffixes: list[str], datacenter: str) -> Lookup | None:
    if kind == "addr":
        return _address(parts)
    if not parts or len(suffixes) > 1:
        return None
    datacenter = suffixes[0] if suffixes else datacenter
    match kind:
        case "service":
            return _service(parts, datacenter, may_fail_over=not suffixes)
        case "connect":
            return ServiceQuestion(parts[-1], datacenter, connect=True, may_fail_over=not suffixes)
        case "ingress":
            return ServiceQuestion(parts[-1], datacenter, ingress=True, may_fail_over=not suffixes)
        case "node":
            return NodeLookup(".".join(parts), datacenter)
        case _:
            return QueryLookup(".".join(parts), datacenter)


def _service(parts: list[str], datacenter: str, *, may_fail_over: bool) -> ServiceQuestion:
    if len(parts) == 2 and parts[0].startswith("_") and parts[1].startswith("_"):  # RFC 2782
        service, tag = parts[0][1:], "" if parts[1] == "_tcp" else parts[1][1:]
    else:
        service, tag = parts[-1], ".".join(parts[:-1])
    return ServiceQuestion(service, datacenter, tag, may_fail_over=may_fail_over)


def _address(parts: list[str]) -> AddressLookup | None:
    if len(parts) != 1:
        return None
    if len(parts[0]) // 2 not in {4, 16}:
        return AddressLookup(b"")
    try:
        return AddressLookup(binascii.unhexlify(parts[0]))
    except (binascii.Error, ValueError):
        return None
