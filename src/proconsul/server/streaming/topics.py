"""What can be subscribed to: the query behind each topic, and who may see its rows.

The topics are those of Consul's `pbsubscribe`, except that one topic covers all kinds of config entries.
"""

from collections.abc import Callable, Hashable
from enum import Enum, auto
from typing import Any, NamedTuple

from proconsul.acl.filtering import readable_services, sees_service
from proconsul.compat.releases import CONSUL_1_16, Release
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.consul_gateways import GATEWAY_ENTRIES, gateways_for_consul
from proconsul.domain.mesh.called_sites import entry_enforced_in
from proconsul.domain.mesh.config_entries.certificates import FileSystemCertificateConfigEntry
from proconsul.domain.mesh.config_entries.kinds import (
    INLINE_CERTIFICATE,
    SERVICE_INTENTIONS,
    DatacenterGroupConfigEntry,
)
from proconsul.domain.mesh.edge.readers import with_gateways
from proconsul.state.store import Store
from proconsul.state.watch import QueryResult
from proconsul.util.steps import Steps, map_rows


class Topic(Enum):
    """A type of result."""

    HEALTH = auto()
    """The instances of a service, as `CheckServiceNode`."""
    CONNECT = auto()
    """The proxies, native instances and terminating gateways of a service, as `CheckServiceNode`."""
    CONFIG_ENTRIES = auto()
    """One `ConfigEntry`, or all of a kind."""
    SERVICE_LIST = auto()
    """The names of the services that are neither proxies nor gateways, as strings."""


class Subject(NamedTuple):
    """One result of a topic. An empty `name` means all config entries of `kind`."""

    topic: Topic
    name: str = ""
    kind: str = ""
    peer: str = ""
    """For the topics of health: the peer from which the service is imported."""
    is_of_group: bool = False
    """True if the instances come from several datacenters, in which nodes may have equal names."""
    reader: Release = CONSUL_1_16
    """For intentions and gateways: the subscriber, which gets nothing that it would misread."""

    @property
    def is_health(self) -> bool:
        return self.topic in {Topic.HEALTH, Topic.CONNECT}

    def query(self, store: Store, datacenter: str = "") -> Steps[QueryResult[dict[Hashable, Any]]]:
        """Returns all rows by key, in the order of the ordinary query.

        Keys keep the case of letters, so a row whose spelling changes is deleted and inserted. With a
        `datacenter`, which is a full member, intentions are the ordinary ones that it enforces.
        """
        rows: list[Any]
        if self.is_health:
            index, rows, watch = yield from store.catalog_of(self.peer).check_service_nodes(
                self.name, connect=self.topic is Topic.CONNECT
            )
            pairs = yield from map_rows(rows, lambda row: ((row.node.node, row.service.id), row))
            return QueryResult(index, dict(pairs), watch)
        if self.topic is Topic.SERVICE_LIST:
            index, rows, watch = yield from store.catalog.typical_names()
            return QueryResult(index, {name: name for name in rows}, watch)
        if self.name:
            index, entry, watch = store.config_entries.get(self.kind, self.name)
            rows = [] if entry is None else [entry]
        elif self.kind == SERVICE_INTENTIONS:
            index, rows, watch = yield from store.config_entries.of_intentions()
        else:
            index, rows, watch = store.config_entries.all(self.kind)
        stored = store.tables.config_entries.values()
        if self.kind == INLINE_CERTIFICATE:
            rows = with_gateways(rows, stored)
        elif self.kind == SERVICE_INTENTIONS and datacenter:
            index, rows, watch = _enforced(store, datacenter, QueryResult(index, rows, watch))
        elif self.kind in GATEWAY_ENTRIES:  # only Consul's agents subscribe to config entries
            reads_files = self.reader.has(FileSystemCertificateConfigEntry.NEEDS)
            rows = gateways_for_consul(rows, stored, reads_files=reads_files, reader=self.reader)
        return QueryResult(index, {row.name: row for row in rows}, watch)

    def visibility(self, authorizer: Authorizer) -> Callable[[Any], bool]:
        """Returns the ACL check for one row."""
        authorizer = self._permissions(authorizer)
        if self.topic is Topic.SERVICE_LIST:
            return authorizer.service_read
        if self.topic is Topic.CONFIG_ENTRIES:
            return lambda entry: entry.can_read(authorizer)
        if self.topic is Topic.CONNECT and not authorizer.service_read(self.name):
            return lambda _row: False
        return lambda row: (
            authorizer.node_read(row.node.node) and sees_service(authorizer, row.service.service)
        )

    def hides_index(self, authorizer: Authorizer) -> bool:
        """Returns True if the index would reveal that a hidden service exists, and when it changes."""
        return self.is_health and not readable_services(self._permissions(authorizer))(self.name)

    def _permissions(self, authorizer: Authorizer) -> Authorizer:
        return authorizer.for_imported() if self.peer else authorizer


def _enforced(
    store: Store, datacenter: str, found: QueryResult[list[Any]]
) -> QueryResult[list[Any]]:
    """Returns the `service-intentions` entries with the ordinary sources that a full member enforces."""
    if not any(entry.has_scopes for entry in found.value):
        return found
    groups = store.config_entries.all_of_type(DatacenterGroupConfigEntry)
    find_group = store.config_entries.group
    entries = (
        entry_enforced_in(entry, find_group, datacenter, is_branch=False) for entry in found.value
    )
    rows = [entry for entry in entries if entry.sources]
    return QueryResult(max(found.index, groups.index), rows, found.watch.merged(groups.watch))
