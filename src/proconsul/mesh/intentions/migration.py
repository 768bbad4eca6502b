"""Converts all intentions to config entries, once the federation has a server of Consul 1.9 or later.

The log gets the same commands as from Consul's leader (`agent/consul/leader_intentions.go`). The primary
decides, and secondaries follow it in `replication`. There is no way back to Consul 1.8 afterwards.
"""

import asyncio
import logging
from collections.abc import Iterable
from contextlib import suppress
from copy import replace
from itertools import chain, islice

from proconsul.cluster.router import Router
from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.capabilities import Capability
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.service_defaults import protocol_of
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.scope import gather_in_order
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
from proconsul.state.errors import StateError
from proconsul.state.intention_migration import migrated_entries
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.server.connect")

POLL_S = 1.0
_WRITES_IN_FLIGHT_MAX = 64


async def migrate(context: ServerContext) -> None:
    """Does nothing if it is done, or beside Consul 1.8. Raises Raft's errors, and can then be repeated."""
    intentions = context.store.intentions
    if intentions.is_migrated or not context.raft_servers().has(Capability.INTENTION_ENTRIES):
        return
    async with context.shared_writes.paused():
        if context.store.tables.intentions_migrated:
            return
        before = (await run_steps(intentions.all())).value.by_id.values()
        await _spell_out_protocols(context)
        entries = migrated_entries(context.store.tables)
        while batch := list(islice(entries, _WRITES_IN_FLIGHT_MAX)):
            requests = (ConfigEntryRequest(c.UPSERT, context.datacenter, entry) for entry in batch)
            await gather_in_order(*(context.apply(MessageType.CONFIG_ENTRY, r) for r in requests))
        await context.apply(MessageType.INTENTION, ixn.IntentionRequest(op=ixn.DELETE_ALL))
        after = (await run_steps(intentions.all())).value.by_id
    log.info("intentions are now config entries, so Consul 1.8 can no longer be a server here")
    for old in before:
        if (new := after.get(old.id)) is None or new.permissions != old.permissions:
            log.warning("an intention that Consul cannot store was dropped or now denies: %r", old)


async def _spell_out_protocols(context: ServerContext) -> None:
    """Consul's state takes `service-defaults` without a protocol for TCP, and would refuse permissions."""
    entries = context.store.config_entries
    protocol = protocol_of(None, entries.of_type(c.ProxyConfigEntry, c.PROXY_CONFIG_GLOBAL).value)
    for entry in context.store.tables.intention_entries():
        defaults = entries.of_type(c.ServiceConfigEntry, entry.name).value
        if defaults and not defaults.protocol and entry.has_permissions:
            request = ConfigEntryRequest(
                c.UPSERT, context.datacenter, replace(defaults, protocol=protocol)
            )
            with suppress(StateError):  # the permissions then deny, which is logged
                await context.apply(MessageType.CONFIG_ENTRY, request)
                log.info("set the inherited protocol in the service-defaults %r", entry.name)


async def migrate_for(context: ServerContext, servers: Iterable[ServerMeta]) -> None:
    """Migrates the primary datacenter if one of these servers needs it. Raises Raft's errors."""
    is_needed = not all(server.has(Capability.LEGACY_INTENTIONS) for server in servers)
    if is_needed and context.config.identity.is_primary:
        await migrate(context)


def intention_migration(context: ServerContext, router: Router) -> Subsystem:
    """The leader of the primary watches the versions of the servers in all datacenters."""

    async def check() -> None:
        try:
            await migrate_for(
                context, chain.from_iterable(map(router.servers, router.datacenters()))
            )
        except (ProconsulError, TimeoutError) as error:
            log.error("cannot migrate intentions to config entries, will retry: %s", error)

    async def watch() -> None:
        while True:
            await asyncio.sleep(POLL_S)
            if not context.store.intentions.is_migrated:
                await check()

    return Subsystem(
        [],
        prepare=check,
        primary_routines={"intention-migration": watch},
        before_consul_joins=lambda server: migrate_for(context, [server]),
    )
