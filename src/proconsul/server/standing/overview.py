"""Shows a server's standing to operators, as gauges and in `info`."""

import asyncio
from pathlib import Path

from proconsul.domain.operator.standing import INTACT, StandingReport
from proconsul.server.context import ServerContext
from proconsul.server.standing.disk import SET_ASIDE
from proconsul.server.standing.keeper import Standing


def stats(standing: Standing) -> dict[str, str]:
    """Returns further lines for the section `raft` of `info`."""
    lineage = standing.lineage
    return {
        "cluster": lineage.cluster,
        "generation": str(lineage.generation),
        "disk": standing.disk,
    }


def of_other_histories(standing: Standing) -> list[StandingReport]:
    """Returns the servers that had a log of another cluster or generation at the last poll."""
    if standing.disk != INTACT:
        return []
    rows = (row for row in standing.others if row.last_index)
    return [row for row in rows if row.lineage and not row.lineage.matches(standing.lineage)]


async def set_aside_directories(context: ServerContext) -> list[Path]:
    """Returns the earlier Raft directories that this server keeps, the oldest first."""
    if (data_dir := context.config.state_dir) is None:
        return []
    return await asyncio.to_thread(lambda: sorted(data_dir.glob(f"raft*{SET_ASIDE}*")))


async def measure(context: ServerContext, standing: Standing) -> None:
    """Sets the gauges."""
    metrics = context.metrics
    metrics.gauge("consul.raft.generation", standing.lineage.generation)
    metrics.gauge("consul.raft.waiting", int(standing.waiting is not None))
    metrics.gauge("consul.raft.other_histories", len(of_other_histories(standing)))
    metrics.gauge("consul.raft.set_aside", len(await set_aside_directories(context)))
