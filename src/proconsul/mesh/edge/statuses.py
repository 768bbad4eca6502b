"""The leader's routine that stores the statuses of API gateways and routes (docs/design/calls.md).

It replaces Consul's controllers (`agent/consul/gateways`), and runs in every datacenter. Our proxies
do not depend on it. Its readers are users, consul-k8s, and gateways on Consul's agents.

Deriving statuses in the state machine would make a replica of Consul differ. The leader writes only what
differs, with compare-and-set, and one round reaches the final result. Users and branches cannot write the
results, and our replication does not copy them.

A status describes entries, and says nothing of Envoys or health. While Consul leads, statuses follow its
rules, and may deny a route that our gateways serve.
"""

import logging
from functools import partial

from proconsul.compat.releases import CONSUL_1_16, CONSUL_2_0_4, Release
from proconsul.domain.codec.unknown_fields import encode_whole
from proconsul.domain.consul_gateways import has_ignored_restriction
from proconsul.domain.errors import DomainError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.opaque import opaque
from proconsul.domain.mesh.edge.status_planner import PLANNED_KINDS, DerivedWrite, StatusPlanner
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.rpc.blocking import next_change
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scheduler import run_steps
from proconsul.runtime.scope import gather_in_order
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
from proconsul.state.errors import StateError
from proconsul.state.store import Store
from proconsul.state.tables import CONFIG_ENTRIES
from proconsul.state.watch import Watch
from proconsul.util.steps import batched

log = logging.getLogger("proconsul.api_gateway")

_WRITES_IN_FLIGHT = 512
"""Concurrent writes share commits, so a secondary replicates once for many statuses."""
_RETRY_S_MIN = 1.0
_RETRY_S_MAX = 60.0
_READER_POLL_S = 10.0
"""No watch reports the versions in gossip."""


def gateway_statuses(context: ServerContext) -> Subsystem:
    """The leader of each datacenter derives statuses from its own copy of the entries."""
    return Subsystem([], leader_routines={"gateway-statuses": partial(_run, context)})


async def _run(context: ServerContext) -> None:
    """Runs until it is cancelled. Raises Raft's errors, after which the supervisor starts it again."""
    store = context.store
    backoff = Backoff(_RETRY_S_MIN, _RETRY_S_MAX)
    planner = None
    reader: Release | None = None
    version = -1
    while True:
        watches = _watches(store)
        changed = store.changed_since(version, CONFIG_ENTRIES)
        version = store.version
        before, reader = reader, _reader(context)
        if planner is None or changed is None or reader is not before:
            is_unsafe = partial(has_ignored_restriction, reader=reader or CONSUL_1_16)
            planner = StatusPlanner(store.config_entries.find, context.datacenter, is_unsafe)
            changed = {name for kind, name in store.tables.config_entries if kind in PLANNED_KINDS}
        writes = await run_steps(planner.plan(changed, context.unix_ns()))
        refusals: list[str] = []
        for batch in batched(writes, _WRITES_IN_FLIGHT):
            await gather_in_order(*(_commit(context, write, refusals) for write in batch))
        if refusals:
            log.warning("cannot update %d statuses, will retry: %s", len(refusals), refusals[0])
        else:
            backoff.reset()
        # No watch reports that an old server, the usual reason of a refusal, has left.
        poll_s = _READER_POLL_S if reader else None
        await next_change(watches, backoff.fail() if refusals else poll_s)


def _watches(store: Store) -> list[Watch]:
    """Other entries matter only while there is a gateway or a route that can refer to them."""
    entries = store.config_entries
    if any(map(store.tables.config_kinds.get, PLANNED_KINDS)):
        return [entries.get(c.API_GATEWAY, "").watch]
    return [entries.all_of_type(c.ENTRY_TYPES[kind]).watch for kind in PLANNED_KINDS]


def _reader(context: ServerContext) -> Release | None:
    """Returns the release of Consul that reads the bound gateways, or None if no gateway depends on it."""
    gateways = context.store.config_entries.all(c.API_GATEWAY).value
    closed = filter(has_ignored_restriction, gateways)
    if all(has_ignored_restriction(row, CONSUL_2_0_4) for row in closed):
        return None
    return context.replicas.callers.all_agents()


async def _commit(context: ServerContext, write: DerivedWrite, refusals: list[str]) -> None:
    """If the comparison fails, the entry has changed, and the next round evaluates it again."""
    op, entry = write
    key = entry_key(entry.KIND, entry.name)
    stored = context.store.config_entries.find(*key)
    if entry.modify_index != (stored.modify_index if stored else 0):
        return
    unknown = context.store.tables.unknown.get((MessageType.CONFIG_ENTRY, key))
    if unknown and op == c.UPSERT_WITH_STATUS_CAS:
        # Without the fields that only Consul knows, replication would write the entry again.
        entry = opaque(entry.KIND, encode_whole(entry, unknown), [])
    try:
        await commit_entry(context, ConfigEntryRequest(op, context.datacenter, entry))
    except (StateError, DomainError) as error:
        refusals.append(f"{entry.KIND} {entry.name!r}: {error}")
