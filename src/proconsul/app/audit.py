"""Connects the audit log to an agent. Only agents with `audit.enabled` load this module."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, cast
from urllib.parse import unquote

from proconsul.agent.agent import Agent
from proconsul.audit import outcomes
from proconsul.audit.calls import RpcAudit
from proconsul.audit.log import AuditEvent, AuditLog
from proconsul.settings.agent import AgentConfig

if TYPE_CHECKING:
    from proconsul.app.server_core import ServerCore


def attach_audit(agent: Agent, config: AgentConfig) -> RpcAudit:
    """Returns the audit of an agent that has not started. The caller starts and closes its `log`."""
    log = AuditLog(config.audit.sinks, agent.settings.identity, agent.core.acl, agent.metrics)
    if not config.server:
        return RpcAudit(log, None)
    server = cast("ServerCore", agent.core).server
    audit = RpcAudit(log, server.store)
    if config.audit.rpc_enabled:
        server.audit_with(audit)
    return audit


def record_proxy(log: AuditLog, peer: str, secret: str, proxy_id: str, denial: str) -> None:
    """Records that an Envoy was admitted, or why not. `peer` has gRPC's form, such as `ipv4:10.0.0.1:80`."""
    request = {
        "operation": "gRPC",
        "endpoint": "DeltaAggregatedResources",
        "remote_addr": "@" if peer.startswith("unix") else unquote(peer.partition(":")[2]),
    }
    outcome = outcomes.of_message(denial, outcomes.DENIED) if denial else outcomes.SUCCESS
    principal, proxy = log.identify(secret), {"proxy": proxy_id}
    log.record(AuditEvent("XDSEvent", time.time_ns(), request, principal, proxy, outcome))
