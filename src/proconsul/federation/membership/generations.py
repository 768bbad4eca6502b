"""Publishes this datacenter's lineage in the membership record, and yields to a later one there.

`server.standing` does the same among the servers that reach each other. The record also reaches a server or
a whole quorum that returns in another network than its successors.

The leader signs the row with its machine's key. Only a listed server of that datacenter can make such a row,
and a revoked server's row stops nobody. A present or former primary can list such a server, as it can revoke
the real ones. Lost servers may return without revocations, but client agents and forwarded requests use one
until it learns of the later generation. A secondary checks the generation of a recovered primary before it
replicates.

`-from-snapshot`, `-start-empty`, `bootstrap-once` and `peers.json` inherit the cluster ID, and exceed every
generation in their copies of the record. `-start-empty` chooses its generation during `setup`, so an image
from before the first start supersedes nothing. `bootstrap-once` first looks for a server with state for 3 to
10 s, because the new generation would win although its data are older.

See docs/design/consensus.md.
"""

from proconsul.domain.federation.generations import attested, superseding
from proconsul.domain.federation.membership_rows import Generation
from proconsul.net.tls_config import TlsContexts
from proconsul.raft.node import RaftNode
from proconsul.server.context import ServerContext
from proconsul.server.standing.keeper import Standing
from proconsul.server.subsystem import Subsystem
lazy from proconsul.pki.agent_listings import sign_own_row

# A lineage changes without a restart only when its cluster gets an ID, or when an empty server joins.
UNNAMED_RECHECK_S = 2.0
RECHECK_S = 30.0


def generations(
    context: ServerContext, raft: RaftNode, standing: Standing, tls: TlsContexts | None
) -> Subsystem:
    """Returns the loops. There are none without the managed CA."""
    if tls is None or not context.config.agent_ca.enabled:
        return Subsystem([])
    return Subsystem(
        [],
        leader_routines={"generation": lambda: _publish(context, raft, tls)},
        loops={"generations": lambda: _yield_to_successor(context, standing)},
    )


async def _publish(context: ServerContext, raft: RaftNode, tls: TlsContexts) -> None:
    """A leader adds a row only if no present server has, so elections cause no traffic."""
    name = context.datacenter
    node = context.config.identity.node_name.lower()
    while True:
        record = context.membership.refresh()
        lineage = raft.lineage
        is_known = any(row.lineage == lineage for row in attested(record, name))
        if (lineage.cluster or lineage.history) and not is_known:
            row = sign_own_row(
                tls.key_pem,
                Generation(
                    datacenter=name, node=node, key_id="", lineage=lineage, at_ns=context.unix_ns()
                ),
            )
            earlier = record.generations.get(row.id)
            if row.id in record.machines and not (earlier and earlier.lineage == lineage):
                await context.membership.commit(row)
        pause_s = RECHECK_S if lineage.cluster or lineage.history else UNNAMED_RECHECK_S
        await context.membership.next_change(record, pause_s)


async def _yield_to_successor(context: ServerContext, standing: Standing) -> None:
    name = context.datacenter
    while True:
        record = context.membership.current
        own = await standing.report()
        if own.lineage and (later := superseding(record, name, own.lineage, own.last_term)):
            standing.set_aside(
                f"{name} was recovered without it: the membership record has the generation"
                f" {later.lineage.generation} from {later.node}"
            )
        await context.membership.next_change(record, RECHECK_S)
