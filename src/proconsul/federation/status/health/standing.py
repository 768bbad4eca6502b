"""The findings about servers' disks: awaited servers, other histories, and data that was set aside."""

from collections.abc import Iterator

from proconsul.domain.diagnosis.causes import storage
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.federation import remedies
from proconsul.domain.operator.lineage import Lineage
from proconsul.domain.operator.standing import StandingReport, Waiting
from proconsul.server.context import ServerContext
from proconsul.server.standing.keeper import Standing
from proconsul.server.standing.overview import of_other_histories, set_aside_directories


def faults(datacenter: str, own: StandingReport, standing: Standing) -> Iterator[Finding]:
    """Yields what this server's last poll shows. It needs no leader."""
    waiting = own.waiting
    if not (waiting or own.leader):  # Another datacenter may reach only this server.
        waiting = next((row.waiting for row in standing.others if row.waiting), None)
    if waiting:
        has_leader = any(row.leads for row in standing.others)
        yield _awaited(datacenter, waiting, has_leader=has_leader)
    for other in of_other_histories(standing):
        yield _other_history(datacenter, own, other)


def _awaited(datacenter: str, waiting: Waiting, *, has_leader: bool) -> Finding:
    if names := ", ".join(waiting.awaited):
        reason = (
            f"a server has lost its state, so {datacenter} waits for {names}, where the latest writes"
            " may be"
        )
        remedy = remedies.restart_agent(datacenter, waiting.awaited)
    else:
        reason = f"too few servers of {datacenter} have kept their state to know the latest writes"
        remedy = remedies.investigate("put back the raft directories that were moved away")
    if not has_leader:
        remedy += remedies.recover_quorum(datacenter, [waiting.best])
    return storage.SERVER_AWAITED.found(reason, datacenter=datacenter, remedy=remedy)


def _other_history(datacenter: str, own: StandingReport, other: StandingReport) -> Finding:
    ours = own.lineage or Lineage()
    theirs = other.lineage or Lineage()
    pair = sorted((f"{own.name} has {ours.describe()}", f"{other.name} has {theirs.describe()}"))
    reason = f"the servers of {datacenter} have different histories: {'; '.join(pair)}"
    if ours.is_unrelated(theirs):
        return storage.OTHER_CLUSTER.found(reason, datacenter=datacenter)
    return storage.OTHER_GENERATION.found(reason, datacenter=datacenter)


async def warnings(context: ServerContext) -> list[Finding]:
    """Returns a warning if this server keeps data that it has set aside."""
    paths = await set_aside_directories(context)
    if not paths:
        return []
    more = f" and {len(paths) - 1} more" if paths[1:] else ""
    reason = (
        f"the server {context.config.identity.node_name} has set its earlier data aside in"
        f" {paths[-1]}{more}, which may have writes that {context.datacenter} lacks"
    )
    return [storage.DATA_SET_ASIDE.found(reason, datacenter=context.datacenter)]
