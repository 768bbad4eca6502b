"""Parses names within Consul's domain into lookups (`doDispatch` in agent/dns.go), without I/O."""

import binascii

from msgspec import Struct
from msgspec.structs import replace

from proconsul.util.defaults import DNS_LOOKUP_KINDS
from proconsul.wire import dns

_QUALIFIERS = frozenset({"dc", "ns", "ap", "port", "peer"})
"""Labels that say what the label before them is, as in `web.service.grpc.port.dc2.dc`."""


class ServiceQuestion(Struct, frozen=True):
    """`[tag.]name.service[.dc]`, `_name._tag[.service][.dc]`, `name.connect`, `name.ingress`."""

    service: str
    datacenter: str
    tag: str = ""
    connect: bool = False
    ingress: bool = False
    may_fail_over: bool = False
    """True if the name has neither a datacenter nor a peer."""
    port: str = ""
    """The name of a port. Only the instances that have it count."""
    peer: str = ""
    """From `name.service.<peer>.peer`. The datacenter is then ours, which has the imported rows."""


class NodeLookup(Struct, frozen=True):
    """`name.node[.dc]`, `name.node.<peer>.peer`."""

    node: str
    datacenter: str
    peer: str = ""


class QueryLookup(Struct, frozen=True):
    """`name.query[.dc]`, `_name._tcp.query[.dc]`."""

    query: str
    datacenter: str


class VirtualLookup(Struct, frozen=True):
    """`name.virtual[.<peer>[.peer]]`."""

    service: str
    peer: str = ""


class AddressLookup(Struct, frozen=True):
    """`c0a80001.addr[.dc]`: the name contains the address. It is empty if its length is wrong."""

    address: bytes


type Lookup = ServiceQuestion | NodeLookup | QueryLookup | AddressLookup | VirtualLookup


def lookup_of(labels: dns.Name, qtype: int, datacenter: str) -> Lookup | None:
    """Returns the lookup that `labels` (in lower case, without the domain) ask for, if any.

    `datacenter` is the agent's own. It is used for names that do not contain one.
    """
    texts = [dns.label_text(label) for label in labels]
    for at in range(len(texts) - 1, -1, -1):
        if texts[at] in DNS_LOOKUP_KINDS:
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
    elif (texts and texts[0] in DNS_LOOKUP_KINDS) or (texts and texts[0] in _QUALIFIERS):
        del texts[0]
    qualifiers = _qualifiers(texts)
    return None if qualifiers is None else qualifiers.get("dc", datacenter)


def _qualifiers(suffixes: list[str]) -> dict[str, str] | None:
    """Parses the labels after the kind. A last one without a qualifier is the datacenter.

    Returns None if they are malformed, or name another namespace or partition, or a peer's datacenter.
    """
    values = suffixes[::2]
    found = dict(zip([*suffixes[1::2], "dc"], values, strict=False))
    is_default = found.get("ns", "default") == found.get("ap", "default") == "default"
    is_known = len(found) == len(values) and found.keys() <= _QUALIFIERS
    return found if is_default and is_known and not {"dc", "peer"} <= found.keys() else None


def _of_kind(kind: str, parts: list[str], suffixes: list[str], datacenter: str) -> Lookup | None:
    if kind == "addr":
        return _address(parts)
    qualifiers = _qualifiers(suffixes)
    if not parts or qualifiers is None or ("port" in qualifiers and kind != "service"):
        return None
    peer = qualifiers.get("peer", "")
    other = qualifiers.get("dc")
    if kind == "virtual":
        if other in (None, datacenter.lower()):
            return VirtualLookup(".".join(parts), peer)
        # The address does not select a datacenter, so a label without a qualifier is a peer.
        return VirtualLookup(".".join(parts), suffixes[-1]) if len(suffixes) % 2 else None
    if peer and kind in {"ingress", "query"}:
        return None
    datacenter = other or datacenter
    anywhere = not (other or peer)
    match kind:
        case "service":
            question = _service(parts, datacenter, may_fail_over=anywhere)
            return replace(question, port=qualifiers.get("port", ""), peer=peer)
        case "connect":
            return ServiceQuestion(
                parts[-1], datacenter, connect=True, may_fail_over=anywhere, peer=peer
            )
        case "ingress":
            return ServiceQuestion(parts[-1], datacenter, ingress=True, may_fail_over=anywhere)
        case "node":
            return NodeLookup(".".join(parts), datacenter, peer)
        case _ if len(parts) > 1 and parts[0].startswith("_") and parts[-1].startswith("_"):
            return QueryLookup(".".join(parts[:-1])[1:], datacenter)  # RFC 2782
        case _:
            return QueryLookup(".".join(parts), datacenter)


def _service(parts: list[str], datacenter: str, *, may_fail_over: bool) -> ServiceQuestion:
    if len(parts) == 2 and parts[0].startswith("_") and parts[1].startswith("_"):  # RFC 2782
        service = parts[0][1:]
        tag = "" if parts[1] == "_tcp" else parts[1][1:]
    else:
        service = parts[-1]
        tag = ".".join(parts[:-1])
    return ServiceQuestion(service, datacenter, tag, may_fail_over=may_fail_over)


def _address(parts: list[str]) -> AddressLookup | None:
    if len(parts) != 1:
        return None
    if len(parts[0]) // 2 not in {4, 16}:
        return AddressLookup(b"")
    try:
        return AddressLookup(binascii.unhexlify(parts[0]))
    except binascii.Error, ValueError:
        return None
