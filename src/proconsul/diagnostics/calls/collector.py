"""Asks the servers for the facts that `diagnose` needs, with the caller's token. An error or silence is a
fact, too."""

import asyncio
import time
from collections.abc import Callable
from copy import replace
from typing import Any

from proconsul.diagnostics.calls.diagnosis import diagnose, place_of
from proconsul.diagnostics.calls.dial import dial_assumption, dial_caveat, dial_of
from proconsul.diagnostics.calls.facts import Fact, Facts
from proconsul.diagnostics.calls.handshake import shake_hands
from proconsul.diagnostics.calls.names import resolve_names
from proconsul.diagnostics.calls.observed import with_observed_calls
from proconsul.diagnostics.calls.report import Hop, Report, Verdict
from proconsul.diagnostics.client import FAILURES, PROBE_REPORT_TIMEOUT_S, SiteClient
from proconsul.domain.diagnosis.causes import callers
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.table import Method
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import compute

RESPONSE_TIMEOUT_S = 2.0
ROUNDS_MAX = 7
"""Each round needs the one before: source, listeners, chain, datacenters, targets, details, permissions."""


async def explain(
    facts: Facts, token: str, rpc: RpcCaller, *, by_any_upstream: bool = False
) -> Report:
    """Resolves the names in `facts.call`, completes the facts and returns the report.

    If no upstream names the destination's datacenter or peer, a redirect or a failover may still lead
    there. Those count with `by_any_upstream`, and if the place is a part of the destination's name.
    """
    given = facts.call
    call = await collect(resolve_names, facts, token, rpc)
    if call is None:
        hop = Hop("source", given.datacenter).unknown(callers.CONTRADICTION.found())
        return Report(
            given.source,
            given.destination,
            given.datacenter,
            verdict=hop.verdict,
            problem=hop,
            paths=(),
        )
    facts.call = call
    call = call._replace(dial=await collect(dial_of, facts, token, rpc))
    facts.call = call
    report = await diagnose_and_measure(facts, token, rpc)
    if call.dial:
        caveat = dial_caveat(call) if report.verdict is Verdict.WORKS else ""
        return replace(report, caveat=caveat, assumption=dial_assumption(facts))
    may_be_indirect = by_any_upstream or call.destination != given.destination
    if not (may_be_indirect and report.problem and report.problem.has_cause(callers.NO_UPSTREAM)):
        return report
    facts.call = call._replace(upstream_datacenter="", upstream_peer="")
    indirect = await diagnose_and_measure(facts, token, rpc)
    facts.call = call
    place = place_of(call.upstream_datacenter, call.upstream_peer)
    return indirect if any(path.target.endswith(place) for path in indirect.paths) else report


async def diagnose_and_measure(facts: Facts, token: str, rpc: RpcCaller) -> Report:
    """Returns the report on `facts.call`, whose names are taken as they are."""
    facts.can_measure = False
    report = await collect(diagnose, facts, token, rpc)
    facts.can_measure = bool(facts.home)
    if not facts.can_measure:
        return report
    report = await collect(diagnose, facts, token, rpc)
    if facts.call.dial:  # No proxy counts these calls.
        return report
    return await with_observed_calls(report, facts.call, token, rpc)


async def collect[T](decide: Callable[[Facts], T], facts: Facts, token: str, rpc: RpcCaller) -> T:
    """Repeats `decide` until it lacks no facts. The requests of one round are sent together."""

    async def call(key: str, method: Method | None, request: Any) -> None:
        is_probe = method in (
            None,
            methods.INTERNAL_FEDERATION_SURVEY,
            methods.INTERNAL_FEDERATION_LINKS,
        )
        timeout_s = PROBE_REPORT_TIMEOUT_S if is_probe else RESPONSE_TIMEOUT_S
        try:
            if method is None:
                response = await asyncio.wait_for(shake_hands(request), timeout_s)
            else:
                response = await SiteClient(rpc, token).call(method, request, timeout_s)
            fact = Fact(response, received_at=time.time())
        except TimeoutError:
            fact = Fact(error=f"no answer within {timeout_s:g} s")
        except (*FAILURES, ValueError) as error:
            fact = Fact(error=str(error) or type(error).__name__)
        facts.known[key] = fact

    report = await compute(decide, facts)
    for _ in range(ROUNDS_MAX):
        missing, facts.missing = facts.missing, {}
        if not missing:
            break
        async with TaskScope("mesh why") as scope:
            tasks = []
            for key, (method, request) in missing.items():
                tasks.append(
                    scope.spawn(method.name if method else "handshake", call(key, method, request))
                )
                await asyncio.sleep(0)  # a server answers its own agent without a pause
            await asyncio.wait(tasks)
        report = await compute(decide, facts)
    return report
