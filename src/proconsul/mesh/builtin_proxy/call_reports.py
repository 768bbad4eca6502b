"""Reports a call to the agent, whose servers record it in the history if the token is a person's."""

from contextlib import suppress

from proconsul.client import ApiError, calls
from proconsul.domain.diagnosis.call_outcomes import CallOutcome
from proconsul.mesh.builtin_proxy.routes import AgentRequests, CalledService

REPORT_TIMEOUT_S = 3.0


async def report_call(
    agent: AgentRequests, source: str, callee: CalledService, outcome: CallOutcome
) -> None:
    """It ignores errors, because a call must work without the history."""
    parts = callee.name, "query" if callee.is_query else "", callee.datacenter
    target = ".".join(filter(None, parts))
    call = calls.agent.leaf_certificate(source, target=target, outcome=outcome.value)
    with suppress(ApiError):
        await agent.execute(call.with_timeout(REPORT_TIMEOUT_S))
