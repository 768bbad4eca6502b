"""Reads a running datacenter for `migrate check`.

The state comes from a snapshot, because ACLs either deny that or allow all of it. Lists would be filtered
silently.
"""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

from proconsul.client import ApiError, Client, calls
from proconsul.client.models import AgentMember, AgentSelf
from proconsul.cluster.server_meta import is_read_replica
from proconsul.cluster.versions import version_in
from proconsul.migration.findings import PROCONSUL, ClusterMember, Findings
from proconsul.migration.this_agent import Rehearsal, belongs_to
from proconsul.util.errors import ProconsulError

_LEFT = 3


def check_agent(findings: Findings, client: Client, paths: list[str], flags: list[str]) -> None:
    """Checks the members, and the agent's files. Raises `CommandError` if it cannot be reached, `OSError`."""
    agent = None
    with _reading(findings, "The members"):
        agent = client.agent.info()
        _check_members(findings, client, agent)
    findings.check_configuration(paths, flags, _settings_of(agent) if agent else {})
    if not agent or (config := findings.config) is None:
        return
    name = agent.config.node_name
    if config.connect.enabled and not agent.debug_config["ConnectEnabled"]:
        findings.warnings.append(
            f"{name} runs without the mesh and would turn it on, because connect.enabled is true by"
            " default, as since Consul 1.14: to keep it off, set it to false in every datacenter"
        )
    if not belongs_to(config, agent):
        findings.unchecked.append(
            f"{config.data_dir} is not the data directory of {name}, or may not be read: run this on"
            " its machine, as its user"
        )
        return
    try:
        with _reading(findings, "The agent's services, checks and tokens"):
            if config.federates_through_gateways:
                findings.gateways = _gateways(client, config.datacenter)
            Rehearsal(findings, client, config).run(agent)
            findings.rehearsed = name
    except ProconsulError as error:
        findings.would_not_start(error)
    except OSError as error:
        findings.unchecked.append(f"The data directory could not be read: {error}")


def _settings_of(agent: AgentSelf) -> dict[str, object]:
    config = agent.config
    debug = agent.debug_config
    return {
        "data_dir": debug["DataDir"] or ".",
        "datacenter": config.datacenter,
        "node_name": config.node_name,
        "server": config.server,
        "bind_addr": debug["BindAddr"],
    }


def _gateways(client: Client, datacenter: str) -> list[tuple[str, int]]:
    return [
        (gateway.service.address or gateway.node.address, gateway.service.port)
        for gateway in client.federation.mesh_gateways().get(datacenter, ())
    ]


def check_servers(findings: Findings, client: Client) -> None:
    """Raises `CommandError` if the agent cannot be reached, and `ArchiveError`."""
    with _reading(findings, "The health of the servers"):
        if not client.operator.autopilot_health().healthy:
            findings.obstacles.append("Autopilot reports unhealthy servers: repair or remove them")
    with _reading(findings, "The state"), tempfile.TemporaryFile() as archive:
        client.send(calls.snapshot.save(), into=archive)
        archive.seek(0)
        findings.check_snapshot(archive)
    if findings.has_acls:
        with _reading(findings, "The templates of policies"):
            findings.templates = _templates(client)


def _templates(client: Client) -> dict[str, str]:
    try:
        return {name: row.template for name, row in client.acl.templated_policies().items()}
    except ApiError as error:
        if error.status not in (401, 404):  # ACLs are off, or this is Consul before 1.17
            raise
        return {}


@contextmanager
def _reading(findings: Findings, what: str) -> Iterator[None]:
    try:
        yield
    except ApiError as error:
        if not error.status:
            raise
        reason = "use a management token" if error.status == 403 else error
        findings.unchecked.append(f"{what} could not be read: {reason}")


def _check_members(findings: Findings, client: Client, agent: AgentSelf) -> None:
    datacenter = agent.config.datacenter
    stats = agent.stats
    for pool in ("lan", "wan"):
        if f"serf_{pool}" not in stats:
            if not findings.is_agent_only and len(client.catalog.datacenters()) > 1:
                findings.unchecked.append(
                    "Only servers know the WAN pool: name one with -http-addr"
                )
            continue
        members = client.agent.members(wan=pool == "wan")
        if (hidden := int(stats[f"serf_{pool}"]["members"]) - len(members)) > 0:
            findings.unchecked.append(
                f"ACLs hide {hidden} of the {pool.upper()} members: use a management token"
            )
        findings.members += [
            _member(member, pool)
            for member in members
            if member.status != _LEFT and (pool == "lan" or member.tags.get("dc") != datacenter)
        ]


def _member(member: AgentMember, pool: str) -> ClusterMember:
    tags = member.tags
    role = "server" if tags.get("role") == "consul" else "client"
    version = PROCONSUL if "proconsul" in tags else version_in(tags)
    return ClusterMember(
        member.name,
        version,
        role if pool == "lan" else "remote server",
        tags.get("dc", ""),
        (member.addr, int(tags.get("port", 0))),
        "use_tls" in tags,
        is_read_replica=is_read_replica(tags),
    )
