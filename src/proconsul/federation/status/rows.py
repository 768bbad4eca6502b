"""The parts of the federation's status report that need no probes, as JSON."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from proconsul.domain.catalog.types import CRITICAL, META_WAN_FEDERATION, CheckServiceNode
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.federation.states import FederationState, usable
from proconsul.federation.status.causes import Cause, failure_of
from proconsul.federation.transport.locator import Gateway
from proconsul.server.replication.replicator import ReplicationStatus
from proconsul.util.clock import rfc3339


def replication_json(status: ReplicationStatus | None) -> dict[str, Any] | None:
    """Returns None in the primary. Only a leader replicates; on other servers `Running` is false."""
    if status is None:
        return None
    failure = failure_of(remote_error(status.last_error)) if status.last_error else None
    return {
        "Running": status.running,
        "LastSuccess": rfc3339(status.last_success),
        "LastFailure": rfc3339(status.last_failure),
        "LastError": status.last_error,
        "Remedy": failure.remedy if failure is not None and failure.cause is Cause.ACL else "",
        "FailuresInARow": status.failures_in_a_row,
        "RemoteIndex": status.remote_index,
        "LagStates": status.lag,
        "LagIndexes": status.lag_indexes,
    }


def state_json(state: FederationState | None) -> dict[str, Any] | None:
    """Returns a summary of a federation state; None if there is none."""
    if state is None:
        return None
    nodes = state.mesh_gateways or []
    return {
        "Gateways": len(nodes),
        "UsableGateways": len(usable(nodes)),
        "ModifyIndex": state.modify_index,
        "PrimaryModifyIndex": state.primary_modify_index,
    }


def unusable_json(nodes: Sequence[CheckServiceNode]) -> list[dict[str, Any]]:
    """Returns the registered gateways that are not used, with the reason."""
    good = {id(node) for node in usable(nodes)}
    out = []
    for node in nodes:
        if id(node) in good:
            continue
        critical = [check for check in node.checks or () if check.status == CRITICAL]
        if critical:
            reason = f"critical check {critical[0].check_id!r}: {critical[0].output}".rstrip(": ")
        else:
            reason = f"no service meta {META_WAN_FEDERATION}=1: started without -expose-servers"
        out.append({"Address": str(Gateway(node.best_address(wan=False))), "Reason": reason})
    return out
