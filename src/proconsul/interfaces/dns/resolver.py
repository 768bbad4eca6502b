"""Answers questions about Consul's own domain (`agent/dns.go`)."""

import ipaddress
import logging
import re
import struct
import time
from collections.abc import Callable, Hashable
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from proconsul.domain.catalog import types as c
from proconsul.domain.queries.types import InAnyOrder
from proconsul.interfaces.dns import addresses
from proconsul.interfaces.dns.failover import nearest_instances
from proconsul.interfaces.dns.instances import (
    TCP_SRV_RECORDS_MAX,
    InstanceRecords,
    Shape,
    address_record,
    alias_of,
    meta_records,
)
from proconsul.interfaces.dns.lookups import Lookups, MustWait, rcode_of
from proconsul.interfaces.dns.parents import Parents
from proconsul.interfaces.dns.preparation import Preparation, Prepared
from proconsul.interfaces.dns.questions import (
    AddressLookup,
    Lookup,
    NodeLookup,
    QueryLookup,
    ServiceQuestion,
    VirtualLookup,
    lookup_of,
)
from proconsul.interfaces.dns.recursion import Recursion
from proconsul.interfaces.dns.reply import (
    BYTES_BEYOND,
    RECORD_BYTES_MIN,
    SRV_BYTES_MIN,
    TCP_BYTES,
    TCP_RECORDS_MAX,
    UDP_BYTES,
    DnsReply,
    addresses_max,
    bytes_max,
    srv_target,
    trim,
    udp_answers_max,
)
from proconsul.interfaces.dns.reverse import ReverseNames, reverse_address
from proconsul.interfaces.dns.settings import DnsSettings
from proconsul.rpc.table import Cost
from proconsul.runtime.scheduler import budget_s
from proconsul.runtime.workers import compute
from proconsul.util.clock import Rng
from proconsul.util.errors import ProconsulError, WireError
from proconsul.util.goduration import parse_duration_ns
from proconsul.wire import dns
from proconsul.wire.dns import Name, ResourceRecord

log = logging.getLogger("proconsul.dns")

LEVELS = 3
"""How many aliases within Consul's own domain are followed one after another."""
ALIASES_MAX = 64
"""The most aliases whose addresses are looked up for one answer."""
NAMESERVERS_MAX = 3
_CANDIDATES_MAX = 64
"""How many servers are tried for NS records, since some may have invalid names."""
FEW_RECORDS_MAX = 512
"""An answer with more records is trimmed on a thread, because that takes up to 50 ms."""
RECURSED_RECORDS_MAX = 5
"""The most records that an alias adds, for clients without EDNS0."""
INSTANCES_MAX = 8192
"""The most instances from which an answer is chosen: twice as many as the largest one holds."""
_INVALID_NAME = re.compile(r"[^A-Za-z0-9\-]+")
_SOA_TIMES = struct.Struct("!IIIII")


class DnsRequest(NamedTuple):
    """One question, and what is known about its client."""

    question: dns.Question
    edns: dns.Edns | None
    tcp: bool
    source_ip: str
    lookups: Lookups
    level: int = LEVELS
    with_meta: bool = True
    """False if the metadata of nodes would be dropped anyway."""


class ZoneResolver:
    """Answers questions with one set of settings. `unix_s()` gives the serial number of the zone.

    Long computations for services with many instances are done in steps, and once for all clients.
    """

    def __init__(
        self, settings: DnsSettings, recursion: Recursion, rng: Rng, unix_s: Callable[[], float]
    ) -> None:
        self.settings = settings
        self._recursion = recursion
        self._rng = rng
        self._unix_s = unix_s
        self._domains = sorted(
            (settings.domain, settings.alt_domain), key=dns.name_bytes, reverse=True
        )
        """The longer one is first, since it may contain the other."""
        self._reverse_names = ReverseNames(settings)
        self._parents = Parents(settings, time.monotonic)
        self._preparation = Preparation(only_passing=settings.options.only_passing)

    # -- by kind of question

    async def answer(self, request: DnsRequest, reply: DnsReply) -> bool:
        """Writes the answer into `reply`. Returns True if it is valid for clients of all subnets."""
        budget_s.set(Cost.ROWS.computing_s)
        qtype = request.question.qtype
        if qtype == dns.SOA:
            reply.answer = [self._soa()]
            reply.authority, reply.additional = await self._nameservers(request, reply)
        elif qtype == dns.NS:
            reply.answer, reply.additional = await self._nameservers(request, reply)
        elif qtype == dns.AXFR:
            reply.rcode = dns.NOTIMP
        else:
            return await self._dispatch(request, reply)
        return True

    async def _dispatch(self, request: DnsRequest, reply: DnsReply) -> bool:
        name = dns.lower(request.question.name)
        labels = self._without_domain(name)
        lookup = lookup_of(labels, request.question.qtype, self.settings.datacenter)
        match lookup:
            case ServiceQuestion() as lookup:
                await self._service(request, lookup, reply)
            case NodeLookup() as lookup:
                await self._node(request, lookup, reply)
            case QueryLookup() as lookup:
                reply.is_repeatable = False  # the result may depend on the client's address
                await self._query(request, lookup, reply)
            case VirtualLookup() as lookup:
                await self._virtual(request, lookup, reply)
            case AddressLookup(address):
                if address:
                    rtype = dns.A if len(address) == 4 else dns.AAAA
                    owner = labels + self.settings.domain
                    is_asked = request.question.qtype in (rtype, dns.ANY)
                    section = reply.answer if is_asked else reply.additional
                    section.append(ResourceRecord(owner, rtype, self.settings.node_ttl, (address,)))
            case None:
                log.debug("QName invalid: qname=%s", dns.text_of(labels))
                self._nothing(reply, dns.NXDOMAIN)
        if reply.rcode == dns.NXDOMAIN:
            await self._look_below(request, labels, lookup, reply)
        return not isinstance(lookup, QueryLookup)

    async def _look_below(
        self, request: DnsRequest, labels: Name, lookup: Lookup | None, reply: DnsReply
    ) -> None:
        """Answers without records, but not NXDOMAIN, if there are other names below this one."""
        try:
            if await self._parents.has_names_below(labels, lookup, request.lookups):
                reply.rcode = dns.NOERROR
        except (ProconsulError, TimeoutError) as error:
            reply.authority.clear()
            self._fail(reply, error)

    def _without_domain(self, name: Name) -> Name:
        for suffix in self._domains:
            if suffix and name[-len(suffix) :] == suffix:
                return name[: -len(suffix)]
        return name

    def is_ours(self, name: Name) -> bool:
        """Returns True if a name (in lower case) is below one of our domains."""
        return any(
            suffix and len(name) > len(suffix) and name[-len(suffix) :] == suffix
            for suffix in (self.settings.domain, self.settings.alt_domain)
        )

    async def _service(self, request: DnsRequest, lookup: ServiceQuestion, reply: DnsReply) -> None:
        try:
            out = await request.lookups.service(lookup)
            rows = out.nodes
            if out.failover:
                strict = self.settings.options.only_passing
                lookup, rows = await nearest_instances(
                    request.lookups, (lookup, rows), out.failover, only_passing=strict
                )
        except (ProconsulError, TimeoutError) as error:
            self._fail(reply, error)
            return
        ttl = self.settings.ttl_of(lookup.service)
        datacenter = "" if lookup.peer else lookup.datacenter
        qtype = request.question.qtype
        shape = Shape(self.settings, datacenter, qtype, ttl, lookup.port, out.is_of_group)
        await self._show(request, shape, rows, (lookup, qtype, out.is_of_group), reply)

    async def _virtual(self, request: DnsRequest, lookup: VirtualLookup, reply: DnsReply) -> None:
        try:
            address = await request.lookups.virtual_ip(lookup)
        except (ProconsulError, TimeoutError) as error:
            self._fail(reply, error)
            return
        if not address:
            self._nothing(reply, dns.NXDOMAIN)
        elif request.question.qtype in (dns.A, dns.ANY):
            packed = ipaddress.IPv4Address(address).packed
            reply.answer.append(ResourceRecord(None, dns.A, self.settings.node_ttl, (packed,)))
        else:
            reply.authority.append(self._soa())

    async def _query(self, request: DnsRequest, lookup: QueryLookup, reply: DnsReply) -> None:
        subnet = request.edns.subnet if request.edns is not None else None
        source = _subnet_text(subnet) if subnet is not None else request.source_ip
        try:
            out = await request.lookups.query(lookup, source)
        except (ProconsulError, TimeoutError) as error:
            rcode = rcode_of(error)
            self._nothing(reply, rcode)
            return
        ttl = self.settings.ttl_of(out.service)
        if out.dns.ttl:
            try:
                ttl = parse_duration_ns(out.dns.ttl) // 10**9
            except ValueError:
                ttl = 0
        shape = Shape(self.settings, out.datacenter, request.question.qtype, ttl)
        ordered = not isinstance(out.nodes, InAnyOrder)
        reply.is_repeatable = not ordered
        await self._show(request, shape, out.nodes, None, reply, healthy=True, ordered=ordered)

    async def _show(
        self,
        request: DnsRequest,
        shape: Shape,
        rows: list[c.CheckServiceNode] | None,
        key: Hashable,
        reply: DnsReply,
        *,
        healthy: bool = False,
        ordered: bool = False,
    ) -> None:
        """Writes instances into `reply`.

        `healthy` means that all of them are known to be healthy, and `ordered` that the answer shows them
        in this order.
        """
        found = await self._preparation.prepare(shape, rows, key, healthy=healthy, ordered=ordered)
        if not found.any_rows:
            self._nothing(reply, dns.NXDOMAIN)
            return
        instances, dropped = self._choose(request, found, reply, ordered=ordered)
        add = self._srv if request.question.qtype == dns.SRV else self._addresses
        await add(request, shape, instances, reply)
        shorten = partial(
            trim, reply, self.settings, request.edns, tcp=request.tcp, dropped=dropped
        )
        if len(reply.answer) + len(reply.additional) <= FEW_RECORDS_MAX:
            shorten()
        elif request.lookups.now:
            raise MustWait
        else:
            await compute(shorten)
        if not reply.answer and not reply.truncated:
            reply.authority.append(self._soa())

    def _choose(
        self, request: DnsRequest, found: Prepared, reply: DnsReply, *, ordered: bool
    ) -> tuple[list[InstanceRecords], bool]:
        """Returns the instances of an answer, and True if others were left out because they cannot fit.

        It records in `reply` the pool that they were chosen from, which the cache of answers needs.
        """
        instances = found.instances
        is_srv = request.question.qtype == dns.SRV
        if found.plain:
            held, dropped = self._held(request, found, compress=reply.compress)
            reply.choices = len(instances)
            reply.drawn = held
            reply.pool = instances
            return self._rng.sample(instances, held), dropped
        if not ordered:
            count = INSTANCES_MAX
            if is_srv:
                reply.choices = len(instances)
                reply.entries = found.entries
                count = bytes_max(request.edns, tcp=request.tcp) // SRV_BYTES_MIN + 1
                count = min(count, TCP_SRV_RECORDS_MAX) if request.tcp else count
            else:
                reply.is_repeatable = len(instances) <= 1
            instances = self._rng.sample(instances, min(len(instances), count))
        if is_srv:
            return _fitting_srv(request, instances)
        return _distinct_addresses(request, instances), False

    def _held(self, request: DnsRequest, found: Prepared, *, compress: bool) -> tuple[int, bool]:
        """Returns how many plain addresses the answer can hold, and True if others are left out."""
        instances = found.instances
        limit = self.settings.options.a_record_limit
        count = len(instances) if limit <= 0 else min(len(instances), limit)
        if request.tcp:
            count = min(count, TCP_RECORDS_MAX)
        held = min(
            count,
            addresses_max(
                request.question,
                request.edns,
                found.address_bytes,
                tcp=request.tcp,
                compress=compress,
            ),
        )
        if not request.tcp and bytes_max(request.edns, tcp=False) <= UDP_BYTES:
            held = min(count, max(udp_answers_max(self.settings), 0))
        return held, held < count

    async def _addresses(
        self, request: DnsRequest, shape: Shape, instances: list[InstanceRecords], reply: DnsReply
    ) -> None:
        aliased: list[ResourceRecord] = []
        count = 0
        for instance in instances:
            if instance.alias is not None:
                # An alias counts only if there are no addresses, and then only the first one.
                if not aliased:
                    added = await self._alias(request, instance.alias, shape)
                    aliased = [*instance.answer, *added]
                continue
            reply.answer.extend(instance.answer)
            count += 1
            if count == self.settings.options.a_record_limit:
                return
        if not reply.answer:
            reply.answer = aliased

    async def _srv(
        self, request: DnsRequest, shape: Shape, instances: list[InstanceRecords], reply: DnsReply
    ) -> None:
        followed = 0
        free_bytes = TCP_BYTES + BYTES_BEYOND
        for instance in instances:
            reply.answer.extend(instance.answer)
            if instance.alias is not None and followed < ALIASES_MAX:
                followed += 1
                reply.additional.extend(await self._alias(request, instance.alias, shape))
            if free_bytes >= 0:
                reply.additional.extend(instance.additional)
                if len(instance.additional) > 1 or instance.alias is not None:
                    free_bytes -= sum(
                        RECORD_BYTES_MIN + len(r.data[0]) for r in instance.additional
                    )
            elif instance.alias is None:
                # The answer is too large already, so `trim` will remove all metadata.
                reply.additional.extend(instance.additional[:1])

    async def _alias(self, request: DnsRequest, alias: Name, shape: Shape) -> list[ResourceRecord]:
        """Returns the records to which an alias leads, with our TTL."""
        inner = request._replace(with_meta=False)
        found = [
            replace(record, ttl=shape.ttl)
            for record in await self._follow(inner, alias, is_imported=not shape.datacenter)
            if record.rtype in {dns.CNAME, dns.A, dns.AAAA}
        ]
        return found if request.edns is not None else found[:RECURSED_RECORDS_MAX]

    async def _follow(
        self, request: DnsRequest, alias: Name, *, is_imported: bool
    ) -> list[ResourceRecord]:
        """Returns the records to which `alias` leads, from our own domain or from a recursor."""
        qtype = request.question.qtype
        if not self.is_ours(dns.lower(alias)):
            recursion = self._recursion
            resolve = recursion.imported_addresses if is_imported else recursion.addresses
            found = await resolve(alias, qtype, now=request.lookups.now)
            request.lookups.is_own = request.lookups.is_own and request.lookups.now
            return found
        if request.level < 1:
            log.error(
                "Infinite recursion detected for name, won't perform any CNAME resolution: name=%s",
                dns.text_of(alias),
            )
            return []
        await request.lookups.before_alias()
        question = dns.Question(alias, qtype if qtype in {dns.A, dns.AAAA} else dns.ANY)
        inner = DnsRequest(
            question, None, False, "", request.lookups, request.level - 1, request.with_meta
        )
        reply = DnsReply(question)
        await self._dispatch(inner, reply)
        return [r if r.name is not None else replace(r, name=alias) for r in reply.answer]

    async def _node(self, request: DnsRequest, lookup: NodeLookup, reply: DnsReply) -> None:
        qtype = request.question.qtype
        settings = self.settings
        if qtype not in {dns.ANY, dns.A, dns.AAAA, dns.TXT}:
            return
        try:
            node = await request.lookups.node(lookup)
        except (ProconsulError, TimeoutError) as error:
            self._fail(reply, error)
            return
        if node is None:
            self._nothing(reply, dns.NXDOMAIN)
            return
        if qtype != dns.TXT:
            reply.answer.extend(await self._node_records(request, node, qtype, None))
        if (
            request.with_meta
            and node.meta
            and (settings.options.enable_additional_node_meta_txt or qtype in {dns.TXT, dns.ANY})
        ):
            target = reply.answer if qtype in {dns.TXT, dns.ANY} else reply.additional
            target.extend(meta_records(None, node, settings.node_ttl))

    async def _node_records(
        self, request: DnsRequest, node: c.Node, qtype: int, name: Name | None
    ) -> list[ResourceRecord]:
        ttl = self.settings.node_ttl
        ip = addresses.ip_bytes(addresses.node_address(self.settings, node, qtype))
        if ip is not None:
            record = address_record(name, ip, qtype, ttl)
            return [] if record is None else [record]
        try:
            alias = alias_of(self.settings, node, node.address)
        except WireError:
            return []
        found = await self._follow(request, alias, is_imported=bool(node.peer_name))
        return [ResourceRecord(name, dns.CNAME, ttl, (alias,)), *found]

    async def _nameservers(
        self, request: DnsRequest, reply: DnsReply
    ) -> tuple[list[ResourceRecord], list[ResourceRecord]]:
        """Returns up to three servers as NS records, and their addresses."""
        settings = self.settings
        try:
            out = await request.lookups.service(ServiceQuestion("consul", settings.datacenter))
        except (ProconsulError, TimeoutError) as error:
            log.warning("Unable to get list of servers: error=%s", error)
            return [], []
        rows = [
            row
            for row in out.nodes or ()
            if addresses.is_healthy(row, only_passing=settings.options.only_passing)
        ]
        if not rows:
            log.warning("no servers found")
        reply.is_repeatable = len(rows) == 1
        rows = self._rng.sample(rows, min(len(rows), _CANDIDATES_MAX))
        records: list[ResourceRecord] = []
        glue: list[ResourceRecord] = []
        for row in rows:
            if _INVALID_NAME.search(row.node.node):
                log.warning("Skipping invalid node for NS records: node=%s", row.node.node)
                continue
            text = f"{row.node.node}.node.{row.node.datacenter}.{settings.domain_text}"
            name = dns.name_of(text.lower())
            records.append(ResourceRecord(settings.domain, dns.NS, settings.node_ttl, (name,)))
            glue.extend(await self._node_records(request, row.node, dns.ANY, name))
            if len(records) >= NAMESERVERS_MAX:
                break
        return records, glue

    async def pointer(self, request: DnsRequest, reply: DnsReply) -> bool:
        """Answers a reverse lookup in `reply`. Returns False if it is left to the recursors."""
        if request.question.qtype == dns.SOA:
            reply.authority.append(self._soa())
        asked = dns.lower(request.question.name)
        try:
            name = await self._reverse_names.name_at(request.lookups, asked)
        except (ProconsulError, TimeoutError) as error:
            log.debug("reverse lookup failed: %s", error)
            return False
        if name is not None:
            reply.answer.append(ResourceRecord(None, dns.PTR, 0, (name,)))
            return True
        # For a part of an address, NXDOMAIN would also deny all addresses below it (RFC 8020).
        if self._recursion.is_available or not reverse_address(asked):
            return False
        reply.rcode = dns.NXDOMAIN
        return True

    # -- parts

    def _soa(self) -> ResourceRecord:
        settings = self.settings
        times = _SOA_TIMES.pack(
            int(self._unix_s()) & 0xFFFFFFFF,
            settings.options.soa.refresh & 0xFFFFFFFF,
            settings.options.soa.retry & 0xFFFFFFFF,
            settings.options.soa.expire & 0xFFFFFFFF,
            settings.options.soa.min_ttl & 0xFFFFFFFF,
        )
        domain = settings.domain
        names = ((b"ns", *domain), (b"hostmaster", *domain))
        return ResourceRecord(domain, dns.SOA, settings.options.soa.min_ttl, (*names, times))

    def _fail(self, reply: DnsReply, error: Exception) -> None:
        log.error("rpc error: error=%s", error)
        self._nothing(reply, rcode_of(error))
        reply.is_repeatable = False

    def _nothing(self, reply: DnsReply, rcode: int) -> None:
        reply.is_repeatable = reply.is_repeatable and rcode == dns.NXDOMAIN
        if rcode == dns.NXDOMAIN:
            reply.authority.append(self._soa())
        reply.rcode = rcode


def _distinct_addresses(
    request: DnsRequest, instances: list[InstanceRecords]
) -> list[InstanceRecords]:
    """Returns the first instance with each address."""
    distinct: dict[Hashable, InstanceRecords] = {}
    for found in instances:
        instance = _not_aliased_to_itself(request.question.name, found)
        if instance.answer:
            distinct.setdefault(instance.key, instance)
    return list(distinct.values())[:INSTANCES_MAX]


def _fitting_srv(
    request: DnsRequest, instances: list[InstanceRecords]
) -> tuple[list[InstanceRecords], bool]:
    """Returns the first instances whose SRV records may fit, and True if this truncates the answer."""
    distinct: dict[Hashable, InstanceRecords] = {}
    free_bytes = bytes_max(request.edns, tcp=request.tcp) + BYTES_BEYOND
    for found in instances:
        if found.key not in distinct:
            instance = _not_aliased_to_itself(request.question.name, found)
            free_bytes -= SRV_BYTES_MIN + dns.name_bytes(srv_target(instance.answer[0]))
            if free_bytes < 0:
                return list(distinct.values()), len(distinct) < TCP_SRV_RECORDS_MAX
            distinct[found.key] = instance
    return list(distinct.values()), False


def _not_aliased_to_itself(asked: Name, instance: InstanceRecords) -> InstanceRecords:
    """Returns the instance, but at its node's address if its alias is the name in the question."""
    if instance.alias == asked and instance.own_address is not None:
        return instance.own_address
    return instance


def _subnet_text(subnet: dns.Subnet) -> str:
    return str(ipaddress.ip_address(subnet.address)) if subnet.address else "0.0.0.0"
