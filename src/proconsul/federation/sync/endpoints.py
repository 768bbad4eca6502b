"""The subsystem that synchronises config entries, intentions and ACLs."""

from collections.abc import Mapping

from proconsul.domain.federation.sync import RowKind
from proconsul.federation.sync.acl_plan import AclPlanner
from proconsul.federation.sync.acl_rows import ACL_TABLES, AclReader
from proconsul.federation.sync.config_plan import ConfigPlanner
from proconsul.federation.sync.config_rows import ConfigReader
from proconsul.federation.sync.follower import Follower
from proconsul.federation.sync.publisher import CONFIG_KINDS, ChangePublisher
from proconsul.federation.sync.replica import UnitReplica
from proconsul.federation.sync.source import UnitSource
from proconsul.rpc import methods
from proconsul.rpc.table import Cost, Endpoint
from proconsul.server.context import ServerContext
from proconsul.server.replication.replicator import Replicator
from proconsul.server.subsystem import Subsystem, Work


def synchronisation(
    context: ServerContext, replicators: Mapping[str, Replicator], publisher: ChangePublisher
) -> Subsystem:
    """Returns the subsystem. `replicators` has the list replicator of each kind that this site copies."""
    return Subsystem(
        [Endpoint(methods.REPLICATION_CHANGES, Cost.ROWS, publisher.changes)],
        primary_routines={"publisher": publisher.follow},
        secondary_routines=_followers(context, replicators),
    )


def _followers(context: ServerContext, replicators: Mapping[str, Replicator]) -> dict[str, Work]:
    config_kinds = [k for k in CONFIG_KINDS if k in replicators or k is RowKind.DIRECTORIES]
    acl_kinds = [kind for kind in ACL_TABLES if kind in replicators]

    def config_replica() -> UnitReplica:
        reader = ConfigReader(context, serves_branches=False)
        source = UnitSource(context.store, reader)
        return UnitReplica(context, config_kinds, source, ConfigPlanner(context, reader))

    def acl_replica() -> UnitReplica:
        source = UnitSource(context.store, AclReader(context, serves_branches=False))
        timers = [f"consul.leader.replication.acl.{ACL_TABLES[kind].noun}" for kind in acl_kinds]
        return UnitReplica(context, acl_kinds, source, AclPlanner(context), timers)

    routines: dict[str, Work] = {}
    for name, kinds, replica in (
        ("config", config_kinds, config_replica),
        ("acl", acl_kinds, acl_replica),
    ):
        if lists := {str(kind): replicators[kind] for kind in kinds if kind in replicators}:
            routines[f"{name}-replication"] = Follower(context, name, kinds, lists, replica).run
    return routines
