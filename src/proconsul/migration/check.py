"""Runs all parts of `migrate check`, on a running datacenter or on its snapshot."""

import asyncio

from proconsul.client import Client
from proconsul.migration.access import check_access
from proconsul.migration.differences import check_differences
from proconsul.migration.edge import check_remaining_agents
from proconsul.migration.findings import Findings
from proconsul.migration.handshakes import check_handshakes
from proconsul.migration.other_agents import check_other_agents
from proconsul.migration.peerings import check_peerings
from proconsul.migration.running import check_agent, check_servers
from proconsul.migration.start import check_start
from proconsul.migration.way_back import check_way_back
from proconsul.raft.snapshot_archive import ArchiveError
from proconsul.runtime.age import AgeIdentities
from proconsul.runtime.snapshot_memory import SnapshotTooLargeError, memory_errors
from proconsul.server.scheduled_snapshots.locations import decrypted
from proconsul.util.command_errors import error_prefix


def check_running(
    client: Client, paths: list[str], flags: list[str], *, agent_only: bool, agents_checked: bool
) -> Findings:
    """Checks the client's agent and, unless `agent_only` is set, its datacenter. Raises `CommandError`.

    `paths` and `flags` are the agent's configuration. With `agents_checked`, the operator confirms that the
    other agents have passed.
    """
    findings = Findings(is_agent_only=agent_only, are_agents_checked=agents_checked)
    with error_prefix("Error reading the configuration", OSError):
        check_agent(findings, client, paths, flags)
    if not agent_only:
        with error_prefix("Error reading the snapshot", ArchiveError, OSError):
            check_servers(findings, client)
    _evaluate(findings)
    return findings


def check_saved(
    snapshot: str,
    paths: list[str],
    flags: list[str],
    *,
    agents_checked: bool,
    identities: AgeIdentities | None = None,
) -> Findings:
    """Checks a migration by this snapshot, with one agent's configuration in `paths` and `flags`.

    It contacts no agent. Raises `CommandError`.
    """
    findings = Findings(is_by_snapshot=True, are_agents_checked=agents_checked)
    with error_prefix("Error reading the configuration", OSError):
        findings.check_configuration(paths, flags, {})
    with (
        error_prefix("Error reading the snapshot", ArchiveError, SnapshotTooLargeError, OSError),
        memory_errors(),
        open(snapshot, "rb") as archive,
    ):
        findings.check_snapshot(decrypted(archive, identities))
    findings.warnings.append(
        "A snapshot shows neither the servers' health nor the versions of all agents and datacenters:"
        " before a rolling migration, check the running datacenter"
    )
    _evaluate(findings)
    return findings


def _evaluate(findings: Findings) -> None:
    findings.check_versions()
    check_other_agents(findings)
    check_start(findings)
    check_access(findings)
    check_peerings(findings)
    check_differences(findings)
    check_remaining_agents(findings)
    check_way_back(findings)
    asyncio.run(check_handshakes(findings))
