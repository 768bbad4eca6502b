"""Finds the settings with which our agent would not start, or a new cluster would not begin.

It calls the functions that the agent's start calls, as far as they neither write nor listen. `handshakes`
loads the certificates, and `this_agent` the services and tokens.
"""

import asyncio
import os
from pathlib import Path

from proconsul.app import build
from proconsul.app.dns import dns_settings
from proconsul.app.gossip import lan_settings, wan_settings
from proconsul.app.http import watch_plans
from proconsul.config.tls import OPEN_SERVER_PORT
from proconsul.domain.mesh.virtual_ips import DEFAULT_NETWORK
from proconsul.migration.findings import Findings
from proconsul.server.lifecycle.bootstrap import founding_refusal
from proconsul.server.lifecycle.takeover import pending_digest
from proconsul.server.operator.snapshot_origin import datacenters_of
from proconsul.settings.agent import AgentConfig
from proconsul.util.errors import ProconsulError

_OPEN_PORT = (
    f"{OPEN_SERVER_PORT}. proconsul refuses to begin a cluster that way, as it must to restore a snapshot,"
    " now or after a failure. While Consul still runs, turn on TLS on all agents: ca_file, cert_file,"
    " key_file, verify_outgoing and verify_server_hostname, and last verify_incoming on the servers. If"
    " you trust all those hosts, set verify_incoming = false instead"
)


def check_start(findings: Findings) -> None:
    """Adds to `findings`, which must have the members, state and configuration."""
    if (config := findings.config) is None:
        return
    steps = [build.definitions, watch_plans, lan_settings, _resolve_recursors]
    if config.server:
        steps += [wan_settings] if findings.is_by_snapshot else [wan_settings, _read_consul_log]
    for step in steps:
        try:
            step(config)
        except ProconsulError as error:
            findings.would_not_start(error)
        except OSError as error:
            findings.unchecked.append(f"The data directory could not be read: {error}")
    for sink in config.audit.sinks:  # Consul's community edition never opens them
        if not _is_writable(Path(sink.path).absolute()):
            findings.would_not_start(f"its user cannot write the audit log {sink.path}")
    if config.server:
        _check_server(findings, config)
    elif findings.is_by_snapshot:
        findings.unchecked.append(
            "This is a client's configuration: check a server's, and repeat flags such as -server after --"
        )


def _is_writable(path: Path) -> bool:
    """Also returns True if the file and its missing directories could be created."""
    existing = next(filter(os.path.exists, (path, *path.parents)))
    return (existing == path) != existing.is_dir() and os.access(existing, os.W_OK)


def _resolve_recursors(config: AgentConfig) -> None:
    asyncio.run(dns_settings(config))


def _read_consul_log(config: AgentConfig) -> None:
    pending_digest(Path(config.data_dir))


def _check_server(findings: Findings, config: AgentConfig) -> None:
    # A rolling migration begins no cluster, but each later recovery from a snapshot does.
    if founding_refusal(config):
        findings.warnings = [text for text in findings.warnings if OPEN_SERVER_PORT not in text]
        findings.obstacles.append(_OPEN_PORT)
    if findings.is_by_snapshot:
        _check_new_cluster(findings, config)
    elif config.connect.virtual_ip_cidr_v4 not in ("", str(DEFAULT_NETWORK)):
        findings.obstructs_rolling(
            "connect.virtual_ip_cidr_v4 has no effect beside a server of Consul, so the servers would"
            " disagree on virtual IPs: migrate by snapshot"
        )


def _check_new_cluster(findings: Findings, config: AgentConfig) -> None:
    """The servers start without their Raft log and their list of members."""
    datacenters = datacenters_of(findings.store.tables)
    if datacenters and config.datacenter not in datacenters:
        findings.obstacles.append(
            f"The snapshot is of {min(datacenters)}, but this server is in {config.datacenter}"
        )
    voters = len(findings.voters)
    if not voters or config.read_replica:
        return
    if not (config.bootstrap or 0 < config.bootstrap_expect <= voters):
        findings.obstacles.append(
            f"The new cluster would elect no leader: set bootstrap_expect = {voters} on its servers"
        )
    if voters > 1 and not config.join_lan.retry_join:
        findings.obstacles.append(
            "The new servers would not find each other: name the others in retry_join"
        )
