"""Reports the size of the state and of the cluster, under the names of `agent/consul/usagemetrics`."""

from collections import Counter
from collections.abc import Iterable

from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.server.context import ServerContext
from proconsul.state.usage import usage


def measure_usage(context: ServerContext, lan: Iterable[Member]) -> None:
    """Sets the gauges. It does not scan keys or instances."""
    tables = context.store.tables
    gauge = context.metrics.gauge
    counts = usage(tables)
    labels = (("datacenter", context.datacenter),)
    gauge("consul.state.nodes", counts.nodes, labels)
    gauge("consul.state.services", counts.services, labels)
    gauge("consul.state.service_instances", counts.service_instances, labels)
    gauge("consul.state.billable_service_instances", counts.billable_service_instances, labels)
    gauge("consul.state.kv_entries", len(tables.kvs), labels)
    for kind, count in (counts.connect_service_instances or {}).items():
        gauge("consul.state.connect_instances", count, (*labels, ("kind", kind)))
    entries = Counter(kind for kind, _ in tables.config_entries)
    for kind in ENTRY_TYPES:
        gauge("consul.state.config_entries", entries[kind], (*labels, ("kind", kind)))
    roles = Counter(
        member.tags.get("role") for member in lan if member.status is MemberStatus.ALIVE
    )
    gauge("consul.members.servers", roles["consul"], labels)
    gauge("consul.members.clients", roles["node"], labels)
