"""Asks the servers for the facts that `diagnose` needs, with the caller's token. An error or silence is a
fact, too."""

import asyncio
import time
from collections.abc import Callable
from copy import replace
from functools import partial
from typing import Any

from proconsul.diagnostics.calls.diagnosis import diagnose, place_of
from proconsul.diagnostics.calls.dial import (
    dial_assumption,
    dial_caveat,
    dial_of,
    has_connect_proxy,
    may_hide_connect_proxy,
    with_unseen_proxy,
)
from proconsul.diagnostics.calls.facts import Dial, Fact, Facts
from proconsul.diagnostics.calls.handshake import shake_hands
from proconsul.diagnostics.calls.names import misspelling_hop, places_of, resolve_names
from proconsul.diagnostics.calls.observed import with_observed_calls
from proconsul.diagnostics.calls.report import Hop, Path, Report, Verdict
from proconsul.diagnostics.client import FAILURES, PROBE_REPORT_TIMEOUT_S, SiteClient
from proconsul.domain.diagnosis.causes import callers, calls, intentions
from proconsul.domain.diagnosis.findings import Cause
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
        return Report(given.source, given.destination, given.datacenter, hop.verdict, hop, paths=())
    facts.call = call
    facts.call = call._replace(dial=await collect(dial_of, facts, token, rpc))
    report = await diagnose_and_measure(facts, token, rpc)
    may_be_indirect = by_any_upstream or call.destination.lower() != given.destination.lower()
    if may_be_indirect and _has_problem(report, callers.NO_UPSTREAM):
        report = await _by_other_upstream(facts, token, rpc) or report
    lacks_upstream = _has_problem(report, callers.NO_UPSTREAM)
    if lacks_upstream and has_connect_proxy(facts):
        facts.call = call._replace(dial=Dial.PROXY)
        report = await diagnose_and_measure(facts, token, rpc)
    if facts.call.dial:
        return await _as_dialled(report, facts, token, rpc)
    if _is_stuck(report) and (unknown := await collect(misspelling_hop, facts, token, rpc)):
        path = Path(call.destination, unknown.verdict, (unknown,))
        return replace(report, problem=unknown, paths=(path,))
    if lacks_upstream and report.verdict is Verdict.FAILS and may_hide_connect_proxy(facts):
        places = await _places(facts, token, rpc)
        if reachable := await _reachable(places, facts, token, rpc):
            return with_unseen_proxy(report, reachable[0])
    return report


def _is_stuck(report: Report) -> bool:
    """Returns True if no call leaves the source. Intentions give a transparent sidecar its upstreams."""
    return (
        report.verdict is Verdict.FAILS
        and all(len(path.hops) == 1 for path in report.paths)
        and _has_problem(report, callers.NO_UPSTREAM, intentions.DENIED)
    )


def _has_problem(report: Report, *causes: Cause) -> bool:
    return report.problem is not None and report.problem.has_cause(*causes)


async def _by_other_upstream(facts: Facts, token: str, rpc: RpcCaller) -> Report | None:
    """Returns the report on all upstreams for the destination, if one of them leads to the named place."""
    call = facts.call
    facts.call = call._replace(upstream_datacenter="", upstream_peer="")
    report = await diagnose_and_measure(facts, token, rpc)
    facts.call = call
    place = place_of(call.upstream_datacenter, call.upstream_peer)
    return report if any(path.target.endswith(place) for path in report.paths) else None


async def _as_dialled(report: Report, facts: Facts, token: str, rpc: RpcCaller) -> Report:
    """Only its flags say which datacenter a `connect proxy` calls, so it may be another than the source's."""
    call = facts.call
    may_be_elsewhere = call.dial is not Dial.GIVEN and not call.upstream_datacenter
    is_absent = report.verdict is Verdict.FAILS and _has_problem(report, calls.NOT_REGISTERED)
    if may_be_elsewhere and is_absent and (others := (await _places(facts, token, rpc))[1:]):
        reachable = await _reachable(others, facts, token, rpc)
        if call.dial is Dial.PROXY:
            facts.call = call._replace(upstream_datacenter=(reachable or others)[0])
            report = await diagnose_and_measure(facts, token, rpc)
        elif reachable:
            report = with_unseen_proxy(report, reachable[0])
    caveat = dial_caveat(facts.call) if report.verdict is Verdict.WORKS else ""
    return replace(report, caveat=caveat, assumption=dial_assumption(facts))


async def _places(facts: Facts, token: str, rpc: RpcCaller) -> list[str]:
    """Returns the datacenter that the call names, or else the source's and those with the destination."""
    call = facts.call
    if call.upstream_datacenter:
        return [call.upstream_datacenter]
    locate = partial(places_of, service=call.destination, first=call.datacenter)
    return list(dict.fromkeys((call.datacenter, *await collect(locate, facts, token, rpc))))


async def _reachable(places: list[str], facts: Facts, token: str, rpc: RpcCaller) -> list[str]:
    """Returns the datacenters to which a call through a `connect proxy` is not known to fail."""
    call = facts.call

    def may_work(known: Facts, place: str) -> bool:
        # A call that names no datacenter begins in the source's, and follows its redirects.
        named = call.upstream_datacenter if place == call.datacenter else place
        dialled = call._replace(dial=Dial.GIVEN, upstream_datacenter=named)
        report = diagnose(replace(known, call=dialled, can_measure=False))
        return report.verdict is not Verdict.FAILS

    return await collect(
        lambda known: [at for at in places if may_work(known, at)], facts, token, rpc
    )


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
