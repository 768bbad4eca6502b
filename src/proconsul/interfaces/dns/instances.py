"""Turns instances of a service into records (`nodeServiceRecords` in agent/dns.go), without I/O."""

import struct
from collections.abc import Hashable, Sequence
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import astuple

from proconsul.domain.catalog.types import CheckServiceNode, Node
from proconsul.interfaces.dns import addresses
from proconsul.interfaces.dns.settings import DnsSettings
from proconsul.util.errors import WireError
from proconsul.util.steps import ROWS_PER_STEP, Steps
from proconsul.wire import dns
from proconsul.wire.dns import Name, ResourceRecord

_EITHER = frozenset({dns.SRV, dns.ANY, dns.NS, dns.TXT})
_SRV = struct.Struct("!HHH")
PRIORITY = 1
TCP_SRV_RECORDS_MAX = 1024
"""More SRV records never fit."""


class InstanceRecords(Struct, frozen=True, gc=False):
    """The records that one instance adds to an answer. Of instances with equal keys, one is shown.

    With an `alias`, the records to which the alias leads are still missing.
    """

    answer: tuple[ResourceRecord, ...]
    additional: tuple[ResourceRecord, ...]
    key: Hashable
    alias: Name | None = None
    own_address: InstanceRecords | None = None
    """The instance to use if the alias is the name in the question, which would lead to itself."""


_NOTHING = InstanceRecords((), (), None)


class Shape(NamedTuple):
    """The properties that all instances of an answer share."""

    settings: DnsSettings
    datacenter: str
    """Empty for the instances of a peer."""
    qtype: int
    ttl: int
    port: str = ""
    """The name of the port in SRV records. It is empty for the default port."""
    is_group: bool = False
    """True if `datacenter` is a group. Each instance is then shown as one of its own datacenter."""


def address_record(name: Name | None, ip: bytes, qtype: int, ttl: int) -> ResourceRecord | None:
    """Returns the A or AAAA record, or None if the question is about other records."""
    rtype = dns.A if len(ip) == 4 else dns.AAAA
    return ResourceRecord(name, rtype, ttl, (ip,)) if qtype == rtype or qtype in _EITHER else None


def node_name(shape: Shape, node: Node) -> Name:
    """Returns `<node>.node.<dc>.<domain>` or `<node>.node.<peer>.peer.<domain>`. Raises `WireError`."""
    place = f"{node.peer_name}.peer" if node.peer_name else shape.datacenter
    return dns.name_of(f"{node.node}.node.{place}.{shape.settings.domain_text}")


def alias_of(settings: DnsSettings, node: Node, host: str) -> Name:
    """Returns the name of an address that is not an IP address. Raises `WireError`.

    A peer may not lead to a name of ours: we would answer with our own records as those of its service.
    """
    alias = dns.name_of(host)
    if node.peer_name and settings.is_in_zone(alias):
        raise WireError("an imported address is in our own domain")
    return alias


def instances_of(common: Shape, rows: Sequence[CheckServiceNode]) -> Steps[list[InstanceRecords]]:
    """Returns the instances of the rows. Rows without records or without a valid name are left out."""
    found: list[InstanceRecords] = []
    meta_of: dict[tuple[str, str], tuple[ResourceRecord, ...]] = {}
    has_meta = common.qtype == dns.SRV and common.settings.options.enable_additional_node_meta_txt
    has_meta = has_meta and len(rows) <= TCP_SRV_RECORDS_MAX  # a shortened answer has no metadata
    for count, row in enumerate(rows, start=1):
        shape = common._replace(datacenter=row.node.datacenter) if common.is_group else common
        try:
            instance = _instance(shape, row)
            if instance is not None and has_meta and row.node.meta:
                key = shape.datacenter, row.node.node
                if key not in meta_of:
                    records = meta_records(node_name(shape, row.node), row.node, shape.ttl)
                    meta_of[key] = tuple(records)
                instance = _with_meta(instance, meta_of[key])
        except WireError, struct.error:
            instance = None  # the name of the node or host is not allowed, or does not fit in a DNS message
        if instance is not None:
            found.append(instance)
        if has_meta or count % ROWS_PER_STEP == 0:  # a node may have much metadata
            yield
    return found


def _instance(shape: Shape, row: CheckServiceNode) -> InstanceRecords | None:
    settings = shape.settings
    qtype = shape.qtype
    own = addresses.service_address(settings, shape.datacenter, row.service, qtype)
    of_node = addresses.node_address(settings, row.node, qtype)
    if not own and not of_node:
        return None
    node_ip = addresses.ip_bytes(of_node)
    if not own:
        if node_ip is None:
            return _aliased(shape, row, of_node, None)
        if row.node.address != of_node:
            return _at_address(shape, row, node_ip)
        return _at_node(shape, row, node_ip)
    ip = addresses.ip_bytes(own)
    if ip is not None:
        return _at_address(shape, row, ip)
    return _aliased(shape, row, own, node_ip)


def _at_node(shape: Shape, row: CheckServiceNode, ip: bytes) -> InstanceRecords | None:
    if shape.qtype != dns.SRV:
        return _plain(shape, ip)
    return _srv_instance(shape, row, node_name(shape, row.node), ip)


def _at_address(shape: Shape, row: CheckServiceNode, ip: bytes) -> InstanceRecords | None:
    if shape.qtype != dns.SRV:
        return _plain(shape, ip)
    place = shape.datacenter and f"{shape.datacenter}."
    name = dns.name_of(f"{ip.hex()}.addr.{place}{shape.settings.domain_text}")
    return _srv_instance(shape, row, name, ip)


def _plain(shape: Shape, ip: bytes) -> InstanceRecords | None:
    record = address_record(None, ip, shape.qtype, shape.ttl)
    return None if record is None else InstanceRecords((record,), (), ip)


def _srv_instance(shape: Shape, row: CheckServiceNode, target: Name, ip: bytes) -> InstanceRecords:
    address = address_record(target, ip, dns.SRV, shape.ttl)
    own = () if address is None else (address,)
    return InstanceRecords((_srv(shape, row, target),), own, _srv_key(shape, row))


def _srv(shape: Shape, row: CheckServiceNode, target: Name) -> ResourceRecord:
    head = _SRV.pack(PRIORITY, addresses.weight(row) & 0xFFFF, _port(shape, row) & 0xFFFF)
    return ResourceRecord(None, dns.SRV, shape.ttl, (head, target))


def _srv_key(shape: Shape, row: CheckServiceNode) -> Hashable:
    settings = shape.settings
    dc = shape.datacenter
    address = addresses.service_address(settings, dc, row.service, dns.ANY)
    return dc, row.node.node, address, _port(shape, row)


def _port(shape: Shape, row: CheckServiceNode) -> int:
    if shape.port:
        return row.service.named_port(shape.port)
    return addresses.service_port(shape.settings, shape.datacenter, row.service)


def _aliased(
    shape: Shape, row: CheckServiceNode, host: str, node_ip: bytes | None
) -> InstanceRecords | None:
    alias = alias_of(shape.settings, row.node, host)
    fallback = None if node_ip is None else _at_node(shape, row, node_ip) or _NOTHING
    if shape.qtype == dns.SRV:
        return InstanceRecords(
            (_srv(shape, row, alias),), (), _srv_key(shape, row), alias, fallback
        )
    record = ResourceRecord(None, dns.CNAME, shape.ttl, (alias,))
    return InstanceRecords((record,), (), alias, alias, fallback)


def _with_meta(instance: InstanceRecords, meta: tuple[ResourceRecord, ...]) -> InstanceRecords:
    answer, additional, key, alias, own = astuple(instance)
    return InstanceRecords(answer, additional + meta, key, alias, own and _with_meta(own, meta))


def meta_records(name: Name | None, node: Node, ttl: int) -> list[ResourceRecord]:
    """Returns the node's metadata, as `key=value` of RFC 1464 unless the key begins with `rfc1035-`."""
    return [
        dns.text_record(
            name, ttl, value if key.lower().startswith("rfc1035-") else rfc1464(key, value)
        )
        for key, value in (node.meta or {}).items()
    ]


def rfc1464(key: str, value: str) -> str:
    """Returns `key=value` with the quotes of RFC 1464."""
    key = key.replace("`", "``").replace("=", "`=")
    if " " in key:
        bare = key.lstrip(" ")
        key = "` " * (len(key) - len(bare)) + bare
        bare = key.rstrip(" ")
        # If the key consists of blanks, all were quoted; the last one of each pair is a blank again.
        key = bare + "` " * (len(key) - len(bare))
    return key + "=" + value.replace("`", "``")
