"""Turns the allocation of virtual IPs on, and finds addresses for the services that the FSM misses.

Consul 1.8 cannot restore a snapshot with the flags. So the leader sets them only when the datacenter needs
addresses, or has a server of a Consul that would set them itself.

Without the flags, DNS answers 240.0.0.0 for every service in the mesh. The first leader with
`connect.virtual_ip_cidr_v4` stores that range, and all addresses move to the same offsets in it. It keeps the
former range, and logs an error, if an address would not fit, a manual address lies in the new range, or a
server runs Consul. The addresses of vanished services are used again only once the range is used up. Peers
get no further address while half of the range is in use.
"""

import asyncio
import logging
import uuid
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Network
from itertools import chain, product

from proconsul.compat.capabilities import Capability
from proconsul.domain.catalog.types import (
    CONNECT_PROXY,
    TERMINATING_GATEWAY,
    TRANSPARENT,
    ConnectProxyConfig,
    Node,
    NodeService,
    ServiceName,
    mesh_name,
)
from proconsul.domain.kv.txn import TxnNodeOp, TxnOp, TxnRequest, TxnServiceOp
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh import virtual_ips as v
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.mesh.config_entries.admission import OF_SERVICES
from proconsul.mesh.envoy.names import is_valid_sni
from proconsul.rpc.blocking import next_change
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.scope import gather_in_order
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.server.writes.freed_addresses import PLACEHOLDER
from proconsul.state.errors import StateError
from proconsul.state.gateways import destination_of
from proconsul.state.store import Store
from proconsul.state.tables import CONFIG_ENTRIES, INTENTIONS_TO, VIRTUAL_IPS, Tables
from proconsul.state.virtual_ips import find, range_refusal
from proconsul.util.refusal import Refusal
from proconsul.util.steps import map_rows

log = logging.getLogger("proconsul.server.connect")

BATCH_S = 0.25
"""The routine looks at the state at most this often."""
_SERVICES_PER_COMMAND = 32
_REWRITES_IN_FLIGHT = 32
_TOPICS = ("connect", "gateways-of", CONFIG_ENTRIES, INTENTIONS_TO, VIRTUAL_IPS)
"""The changes after which a name may lack an address."""


async def enable(context: ServerContext) -> None:
    """Sets the flags, which also select the rules of Consul 1.16 for the FSM.

    Raises Raft's errors, and `RequestError` if a server in Raft is too old.
    """
    is_enabled = all(map(context.store.tables.has_flag, v.FLAGS))
    problem = context.raft_servers().refusal(Capability.VIRTUAL_IPS, "cannot allocate virtual IPs")
    if problem and not is_enabled:
        raise RequestError(problem.reason)
    await context.set_flags(v.FLAGS)


async def run(context: ServerContext) -> None:
    """The leader's routine. It runs until it is cancelled, and looks only at the names that have changed."""
    store = context.store
    version = -1
    is_reserving = False
    reported = None
    while True:
        if (refusal := await _apply_range(context)) and refusal != reported:
            log.error(
                "connect.virtual_ip_cidr_v4 has no effect yet, and virtual IPs stay in %s: %s",
                store.tables.virtual_network, refusal,
            )  # fmt: skip
        reported = refusal
        entries = store.config_entries.get(c.MESH, c.MESH)
        watches = [store.catalog.version().watch, store.virtual_ips_version().watch, entries.watch]
        watches.append(store.intentions.get("").watch)
        names = store.changed_since(version, *_TOPICS)
        version = store.version
        if names is None:
            names = _all_names(store.tables)
            is_reserving = False
        is_used = is_reserving or _uses_transparent_mode(store.tables, names)
        servers = context.raft_servers()
        if servers.need_current_rules() or (is_used and servers.has(Capability.VIRTUAL_IPS)):
            await enable(context)
        if is_used and store.tables.rules.allocates_virtual_ips:
            if not is_reserving:
                await _tag_earlier_instances(context)
                names = _all_names(store.tables)
                is_reserving = True
            missing = [name for name in names if find(store.tables, name) is None]
            spelled = await run_steps(map_rows(missing, partial(spellings_in_mesh, store)))
            await reserve(context, chain.from_iterable(spelled))
        elif is_used:
            version = -1
            is_reserving = False
        # No watch reports that an old server has left Raft.
        is_waiting = refusal or not servers.has(Capability.VIRTUAL_IPS)
        await next_change(watches, 5.0 if is_waiting else None)
        await asyncio.sleep(BATCH_S)


async def _apply_range(context: ServerContext) -> Refusal | None:
    """Stores the range of this server's configuration, if it has one. Raises Raft's errors.

    The FSM must not read the setting, because servers get it at different times.
    """
    t = context.store.tables
    cidr = context.config.connect.virtual_ip_cidr_v4
    if not cidr or (network := IPv4Network(cidr)) == (former := t.virtual_network):
        return None
    servers = context.raft_servers()
    refusal = servers.refusal(Capability.VIRTUAL_IP_RANGE, "cannot store another range")
    if refusal := refusal or range_refusal(t, network):
        return refusal
    record = None if network == v.DEFAULT_NETWORK else v.VirtualRange(cidr)
    await context.put_record(v.VIRTUAL_RANGE, record)
    log.warning("Virtual IPs have moved from %s to %s", former, network)
    return None


async def _tag_earlier_instances(context: ServerContext) -> None:
    """Rewrites the instances from before allocation began, so that the FSM adds their tagged addresses."""
    t = context.store.tables

    async def rewrite(node: str, service_id: str) -> None:
        if (row := context.store.tables.service(node, service_id)) is not None:
            # If the comparison fails, another write has tagged or deleted the instance.
            op = TxnServiceOp("cas", context.store.tables.nodes[node].node, row)
            with suppress(StateError):  # one unwritable row must not stop the allocation
                await context.apply(MessageType.TXN, TxnRequest(ops=[TxnOp(service=op)]))

    def untagged_on(node: str) -> list[tuple[str, str]]:
        return [(node, key) for key, row in t.services.get(node, {}).items() if _lacks_tags(t, row)]

    keys = list(chain.from_iterable(await run_steps(map_rows(list(t.services), untagged_on))))
    for start in range(0, len(keys), _REWRITES_IN_FLIGHT):
        await gather_in_order(*(rewrite(*key) for key in keys[start : start + _REWRITES_IN_FLIGHT]))


def _lacks_tags(t: Tables, service: NodeService) -> bool:
    tags = service.tagged_addresses or {}
    if service.kind == TERMINATING_GATEWAY:
        has_entry = entry_key(service.kind, service.service) in t.config_entries
        return has_entry and not any(tag.startswith(v.GATEWAY_TAG) for tag in tags)
    return bool(mesh_name(service)) and v.TAG not in tags


async def reserve(context: ServerContext, services: Iterable[str]) -> None:
    """Allocates addresses for those services that have none. Raises Raft's errors and `RequestError`.

    Consul has no command for this. A transaction therefore registers a sidecar for each service, and deletes
    it again. No reader sees the sidecars, and the addresses stay.
    """
    missing = sorted(name for name in services if find(context.store.tables, name) is None)
    for start in range(0, len(missing), _SERVICES_PER_COMMAND):
        node = Node(node=f"{PLACEHOLDER}-{uuid.uuid4()}")
        ops = [TxnOp(node=TxnNodeOp("set", node))]
        for name in missing[start : start + _SERVICES_PER_COMMAND]:
            proxy = ConnectProxyConfig(destination_service_name=name)
            sidecar = NodeService(kind=CONNECT_PROXY, id=name, service=node.node, proxy=proxy)
            ops.append(TxnOp(service=TxnServiceOp("set", node.node, sidecar)))
        ops.append(TxnOp(node=TxnNodeOp("delete", node)))
        if errors := (await context.apply(MessageType.TXN, TxnRequest(ops=ops))).errors:
            raise RequestError(errors[0].what)


async def assign_manual(
    context: ServerContext, service: str, addresses: list[str] | None
) -> v.ManualVIPsResponse:
    """Replaces a service's manual addresses. Raises `StateError` if a server in Raft is too old."""
    command = v.ServiceVirtualIP(v.AddressOwner(ServiceName(service)), manual_ips=addresses)
    response: v.ManualVIPsResponse = await context.apply(
        MessageType.UPDATE_VIRTUAL_IP, command, may_ignore=True
    )
    return response


def _all_names(t: Tables) -> set[str]:
    of_entries = (name for _, name in t.config_entries)
    return {*t.connect_names, *t.gateway_names, *t.intention_rows, *of_entries}


def _uses_transparent_mode(t: Tables, names: Collection[str]) -> bool:
    keys = (key for name in names for key in t.connect_names.get(name, ()))
    instances = (t.services[node][key] for node, key in keys)
    kinds = (c.PROXY_DEFAULTS, c.SERVICE_DEFAULTS)
    return any(
        row.kind == CONNECT_PROXY and row.proxy.mode == TRANSPARENT for row in instances
    ) or any(
        isinstance(entry, c.ProxyConfigEntry | c.ServiceConfigEntry) and entry.mode == TRANSPARENT
        for entry in map(t.config_entries.get, product(kinds, names))
    )


def spellings_in_mesh(store: Store, key: str) -> set[str]:
    """Given a lower-case name, returns its spellings that get an address.

    Entries and intentions also name services that run elsewhere.
    """
    t = store.tables
    names = {intention.destination_name for intention in store.intentions.to(key).all}
    if instances := t.connect_names.get(key):
        node, service_id = min(instances)
        names.add(mesh_name(t.services[node][service_id]))
    links = (t.gateway_services[at] for at in t.gateway_names.get(key, ()))
    names.update(link.service.name for link in links if link.gateway_kind == TERMINATING_GATEWAY)
    entries = (t.config_entries.get((kind, key)) for kind in OF_SERVICES)
    names.update(entry.name for entry in entries if entry)
    return {name for name in names if is_valid_sni(name) and not destination_of(t, name)}
