"""Connects the audit log to an agent. Only agents with `audit.enabled` load this module."""

import time
from functools import partial
from typing import cast

from proconsul.agent.agent import Agent
from proconsul.audit import outcomes
from proconsul.audit.calls import RpcAudit
from proconsul.audit.log import AuditEvent, AuditLog
from proconsul.domain.federation.membership_changes import MembershipChange
from proconsul.settings.agent import AgentConfig
from proconsul.util.address import host_port
lazy from proconsul.app.server_core import ServerCore
lazy from proconsul.rpc.grpc.call import GrpcCall


def attach_audit(agent: Agent, config: AgentConfig) -> RpcAudit:
    """Returns the audit of an agent that has not started. The caller starts and closes its `log`."""
    log = AuditLog(config.audit.sinks, agent.settings.identity, agent.core.acl, agent.metrics)
    if not config.server:
        return RpcAudit(log, None)
    server = cast("ServerCore", agent.core).server
    audit = RpcAudit(log, server.store)
    server.context.membership.audit = partial(_record_membership, log)
    if config.audit.rpc_enabled:
        server.audit_with(audit)
    return audit


def _record_membership(log: AuditLog, change: MembershipChange, sender: str) -> None:
    request = {"operation": "exchange", "sender": sender} if sender else {"operation": "commit"}
    log.record(AuditEvent("MembershipEvent", time.time_ns(), request, object=change))


def record_proxy(log: AuditLog, call: GrpcCall, denial: str) -> None:
    """Records that an Envoy was admitted, or why not."""
    request = {
        "operation": "gRPC",
        "endpoint": "DeltaAggregatedResources",
        "remote_addr": host_port(call.peer.address) if call.peer.address[0] else "@",
    }
    outcome = outcomes.of_message(denial, outcomes.DENIED) if denial else outcomes.SUCCESS
    principal = log.identify(call.token)
    proxy = {"proxy": call.subject}
    log.record(
        AuditEvent(
            type="XDSEvent",
            began_ns=time.time_ns(),
            request=request,
            principal=principal,
            object=proxy,
            outcome=outcome,
        )
    )
