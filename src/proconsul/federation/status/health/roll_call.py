"""Asks every machine that the membership record lists for this datacenter whether it works."""

from collections.abc import Iterator, Sequence
from contextlib import suppress

import msgspec

from proconsul.domain.catalog.kubernetes import (
    DEPARTED_MACHINES,
    is_chart_node,
    namespace_of_server,
    scaled_away,
)
from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.diagnosis.causes import health
from proconsul.domain.diagnosis.findings import Finding, Severity
from proconsul.domain.enrolment.machines import GATEWAY
from proconsul.domain.federation import remedies
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.federation.remedies import (
    GONE,
    NO_HELP,
    SERVERS_MOVED,
    Action,
    Step,
    provided,
    wait,
)
from proconsul.domain.federation.self_check import QUERY, SELF_CHECK_S, TOO_SLOW, SelfCheck
from proconsul.domain.federation.states import usable
from proconsul.federation.status import faults
from proconsul.gossip.core.serf import MemberStatus, QueryParams
from proconsul.gossip.pool import GossipPool
from proconsul.runtime.scheduler import checkpoint
from proconsul.server.context import ServerContext

QUERY_S = SELF_CHECK_S + 0.6
ATTEMPTS = 2
"""Responses are single packets, which can be lost, and a busy machine can miss one deadline."""
FINDINGS_MAX = 32
JOINING_S = 30.0
"""A machine is listed before its agent starts. For this long, it is no fault if gossip has never seen it."""


async def roll_call(context: ServerContext, lan: GossipPool) -> list[Finding]:
    """Returns what is wrong with the machines, within `ATTEMPTS * QUERY_S`. Raises `SerfError`.

    An agent of Consul does not know the query, and only has to be alive in gossip.
    """
    record = context.membership.refresh()
    members = record.members(context.datacenter)
    listed = {row.node: row for row in sorted(members, key=lambda row: row.enrolled_s)}
    alive = {m.name.lower(): m for m in lan.members() if m.status is MemberStatus.ALIVE}
    capable = {node for node, member in alive.items() if "proconsul" in member.tags}
    checks = await _ask(lan, capable & listed.keys(), len(capable))
    gateways = context.store.catalog.mesh_gateways().value
    found = [_namesake(row) for row in members if row.enrolment_id != listed[row.node].enrolment_id]
    leader = context.config.identity.node_name
    now_s = context.unix_ns() / 1e9
    absent = listed.keys() - alive.keys()
    unseen = absent - {member.name.lower() for member in lan.members()}
    departed = {
        node for node in absent if context.store.metadata.get(DEPARTED_MACHINES, node).value
    }
    if namespace_of_server(context.config.join_lan.retry_join):
        for node in scaled_away(listed.keys(), departed, context.config.bootstrap_expect):
            del listed[node]
        # The other pods leave at each restart, and have to return.
        departed = {node for node in departed if not is_chart_node(node)}
    for node, machine in listed.items():
        if check := checks.get(node):
            rows = list(_evaluate(machine, check, leader, now_s))
        elif node in departed:
            rows = [_left(machine)]
        elif node in capable or not (node in alive or machine.retire_after_s):
            is_joining = node in unseen and 0 <= now_s - machine.enrolled_s < JOINING_S
            host = lan.local().address[0]
            rows = [_joining(machine) if is_joining else _silent(machine, node in alive, host)]
        else:
            rows = []
        rows += _of_gateway(machine, gateways)
        if check and check.rpc_error == TOO_SLOW:  # It comes last, so that it hides no known fault.
            rows.append(_late(machine))
        found += rows[:1]
        if check and check.config_fault:
            found.append(_runs_with_copy(machine, check.config_fault))
        await checkpoint()
    known = {row.node for row in record.machines.values() if row.datacenter == context.datacenter}
    for node in sorted((checks.keys() & alive.keys()) - known) if record.machines else ():
        if checks[node].rpc_error and node.isprintable():
            found.append(_unlisted(context.datacenter, node))
    return most_urgent(found)


def most_urgent(found: list[Finding]) -> list[Finding]:
    """Returns `FINDINGS_MAX` findings, and says if there are more. To omit a critical one is critical."""
    if len(found) <= FINDINGS_MAX:
        return found
    ranked = sorted(found, key=lambda row: row.severity.rank)
    omitted = ranked[FINDINGS_MAX].severity
    remedy = remedies.investigate("repair the others first")
    reason = f"{len(found) - FINDINGS_MAX} more machines have faults"
    severity = None if omitted.is_fault else Severity.WARNING
    notes = [health.UNCHECKED.found(reason, remedy=remedy, severity=severity)]
    if omitted is Severity.CRITICAL:
        reason = f"the report lists only {FINDINGS_MAX} faults of machines"
        notes.append(health.REPORT_CUT.found(reason, remedy=remedy))
    return [*ranked[:FINDINGS_MAX], *notes]


async def _ask(lan: GossipPool, nodes: set[str], responders: int) -> dict[str, SelfCheck]:
    checks: dict[str, SelfCheck] = {}
    for _ in range(ATTEMPTS):
        if all(node in checks and checks[node].rpc_error != TOO_SLOW for node in nodes):
            break
        params = QueryParams(timeout_s=QUERY_S, is_local=lan.alive_count() == 1)
        result = await lan.query(QUERY, b"", params, enough=responders)
        for node, data in result.responses.items():
            with suppress(msgspec.DecodeError, ValueError, RecursionError):  # it counts as silent
                check = msgspec.msgpack.decode(data, type=SelfCheck)
                if check.rpc_error != TOO_SLOW or node.lower() not in checks:
                    checks[node.lower()] = check
    return checks


def _namesake(earlier: ListedMachine) -> Finding:
    """An operator decides, because a revocation is final, and a wrong clock can reverse the order."""
    key = earlier.key_id[:16]
    return health.MACHINE_NAMESAKE.found(
        f"two machines are listed as {earlier.node}, since the record of a replacement was lost."
        f" The one with the key {key} was enrolled first",
        datacenter=earlier.datacenter,
        node=earlier.node,
        values={"key": key},
    )


def _unlisted(datacenter: str, node: str) -> Finding:
    """Its row was lost with a disk or a restore, and a rotation has retired the signature on its own copy."""
    stop = remedies.investigate("stop it, and rotate the gossip key")
    return health.MACHINE_LOCKED_OUT.found(
        f"the machine {node!r} is alive in gossip, but its servers do not list it",
        remedy=provided("you know that machine", remedies.enrol_again(datacenter, node))
        + provided("it does not belong", stop),
    )


def _runs_with_copy(machine: ListedMachine, fault: str) -> Finding:
    return health.CONFIGURATION_NOT_IN_FORCE.found(
        f"the agent of {machine.node} runs with its last working configuration: {fault!r}",
        datacenter=machine.datacenter,
        node=machine.node,
    )


def _left(machine: ListedMachine) -> Finding:
    """A fault of the remaining quorum or gateways has its own finding."""
    return health.MACHINE_LEFT.found(
        f"the machine {machine.node} has left {machine.datacenter}, and its key is still valid",
        datacenter=machine.datacenter,
        node=machine.node,
    )


def _joining(machine: ListedMachine) -> Finding:
    return health.MACHINE_JOINING.found(
        f"the machine {machine.node} has just enrolled, and its agent has not joined yet",
        datacenter=machine.datacenter,
        node=machine.node,
    )


def _silent(machine: ListedMachine, is_alive: bool, leader_host: str) -> Finding:
    datacenter = machine.datacenter
    node = machine.node
    state = "does not respond" if is_alive else "is not alive in gossip"
    revoke = remedies.run("", "machines", "revoke", f"{datacenter}/{node}")
    join = Step(Action.RUN, datacenter, (node,), ("proconsul", "setup", "-via", leader_host))
    return health.MACHINE_SILENT.found(
        f"the machine {node} is listed, but {state}",
        remedy=remedies.restart_agent(datacenter, [node])
        + provided(SERVERS_MOVED, () if is_alive or is_chart_node(node) else (join,))
        + provided(NO_HELP, remedies.enrol_again(datacenter, node, machine.roles))
        + provided(GONE, revoke),
    )


def _evaluate(
    machine: ListedMachine, check: SelfCheck, leader: str, now_s: float
) -> Iterator[Finding]:
    """Yields the faults, each before those that it may cause. Texts from gossip are quoted."""
    datacenter = machine.datacenter
    node = machine.node
    enrol = provided(NO_HELP, remedies.enrol_again(datacenter, node, machine.roles))
    if skew := faults.clock_skew((datacenter, leader), (datacenter, node), check.unix_s - now_s):
        yield skew
    error = "" if check.rpc_error == TOO_SLOW else check.rpc_error
    if check.certificate:
        error = f"its certificate {check.certificate}"
    if error:
        yield health.MACHINE_LOCKED_OUT.found(
            f"the machine {node} is alive in gossip, but cannot call its servers: {error!r}",
            remedy=wait("certificates are renewed automatically") + enrol,
        )
    if check.bad_tokens:
        kinds = ", ".join(map(repr, check.bad_tokens))
        remedy = wait("a listed machine regains its tokens automatically")
        if check.bad_tokens == (GATEWAY,):  # an agent cannot change the token of its Envoy
            actions = Action.SET_GATEWAY_TOKEN, Action.RESTART_GATEWAY
            remedy = tuple(Step(action, datacenter, (node,)) for action in actions)
        yield health.MACHINE_TOKEN.found(
            f"these tokens of the machine {node} are unknown or lack their permissions: {kinds}",
            remedy=remedy + enrol,
        )
    if proxies := tuple(
        name if name.isprintable() else ascii(name) for name in check.stale_proxies
    ):
        yield health.PROXY_TOKEN.found(
            f"proxies on {node} get no new certificates, because their tokens are unknown or lack"
            f" permissions: {', '.join(map(repr, proxies))}",
            remedy=(Step(Action.SET_PROXY_TOKEN, datacenter, (node,), proxies),),
        )
    if check.bad_leaves:
        yield health.LEAF_INVALID.found(
            f"proxies on {node} use {check.bad_leaves} certificates that are expired or not yet valid",
            node=node,
        )


def _late(machine: ListedMachine) -> Finding:
    """A timeout proves no lockout, because the machine or its servers may only be overloaded."""
    node = machine.node
    return health.UNCHECKED.found(
        f"the machine {node} is alive in gossip, but did not finish its test calls to its servers"
        f" within {SELF_CHECK_S} s, so it is unknown whether its certificate and tokens work",
        datacenter=machine.datacenter,
        node=node,
        remedy=remedies.investigate(
            "check whether {node} or its servers are overloaded, and whether a firewall drops its"
            " packets to their RPC port",
            node=node,
        ),
    )


def _of_gateway(machine: ListedMachine, gateways: Sequence[CheckServiceNode]) -> Iterator[Finding]:
    datacenter = machine.datacenter
    node = machine.node
    own = [row for row in gateways if row.node.node.lower() == node]
    is_drained = bool(faults.GatewayGroup(datacenter, own).maintenance)
    if GATEWAY in machine.roles and not (usable(own) or is_drained):
        enrol = provided(NO_HELP, remedies.enrol_again(datacenter, node, machine.roles))
        yield health.MACHINE_GATEWAY.found(
            f"the machine {node} is listed as a gateway, but the catalog has no healthy one there",
            remedy=(Step(Action.RESTART_GATEWAY, datacenter, (node,)), *enrol),
        )
