"""Passes the request of `reset` from an agent to its leader.

Only a running agent does so, because it has checked that its machine is no copy. It calls without a client
certificate, since the servers close the connections of a retired machine before the response can leave.
"""

import asyncio
import random
from copy import replace

from proconsul.agent.core import AgentCore
from proconsul.domain.base import decode, encode
from proconsul.domain.enrolment.retirement import RetirementResult, RetireRequest
from proconsul.domain.errors import DomainError, UnknownMethodError
from proconsul.domain.federation.machines import RevokeRequest
from proconsul.rpc import methods
from proconsul.rpc.client.insecure import InsecureCaller
from proconsul.settings.agent import AgentConfig
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError

DECISION_S = 20.0
"""It covers a change of the leader, and a server that is down."""
ATTEMPT_S = 10.0
RETRY_S_MAX = 1.0


async def request_retirement(
    core: AgentCore, config: AgentConfig, request: RetireRequest
) -> RetirementResult:
    """Returns the leader's decision. Raises `ProconsulError` if there was none. It may be repeated.

    Without the managed CA, nothing is retired, and the leader only takes a server's vote. That needs
    `operator:write`.
    """
    if not config.agent_ca.enabled:
        return await _give_up_vote(core, config, request)
    address = host_port(core.lan.local().address)
    request = replace(request, datacenter=config.datacenter, address=address, token="")
    clock = asyncio.get_running_loop().time
    deadline = clock() + DECISION_S
    while True:
        try:
            return await _ask_any_server(core, config, request, min(deadline, clock() + ATTEMPT_S))
        except UnknownMethodError:
            raise
        except (ProconsulError, TimeoutError) as error:
            if clock() + RETRY_S_MAX >= deadline:
                raise DomainError(str(error) or "timeout") from error
        # Two servers that leave together would otherwise keep handing the leadership to each other.
        await asyncio.sleep(random.uniform(0, RETRY_S_MAX))


async def _ask_any_server(
    core: AgentCore, config: AgentConfig, request: RetireRequest, deadline: float
) -> RetirementResult:
    method = methods.MACHINES_RETIRE
    servers = core.router.candidates(config.datacenter)
    others = [row.destination for row in servers if row.node != config.node_name]
    if not others or core.tls is None or request.may_be_last:
        async with asyncio.timeout_at(deadline):
            return await core.call(method, request)
    caller = InsecureCaller(core.tls, config.domain, config.addresses.rpc_bind[0])
    body = await caller.call(random.choice(others), method.name, encode(request), deadline)
    return decode(body, RetirementResult)


async def _give_up_vote(
    core: AgentCore, config: AgentConfig, request: RetireRequest
) -> RetirementResult:
    withdrawal = RevokeRequest(
        token=request.token,
        datacenter=config.datacenter,
        target=config.datacenter,
        node=config.node_name.lower(),
        dry_run=request.dry_run,
    )
    reason = await core.call(methods.MACHINES_WITHDRAW, withdrawal)
    return RetirementResult("" if request.force else reason)
