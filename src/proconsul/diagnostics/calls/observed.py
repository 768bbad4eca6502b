"""Compares the verdict of `mesh why` with the calls that the source's proxies have counted.

Configuration and handshakes cannot show that an application responds with errors. The figures can make a
verdict worse, but never better.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from copy import replace

from proconsul.diagnostics.calls.diagnosis import target_name
from proconsul.diagnostics.calls.facts import MeshCall
from proconsul.diagnostics.calls.report import Hop, Path, Report, Verdict, worst
from proconsul.domain.diagnosis.causes import traffic
from proconsul.domain.mesh.discovery_chain.types import DiscoveryTarget
from proconsul.domain.mesh.traffic import RESPONSES, Callee, ProxySample, TrafficRequest
from proconsul.mesh.traffic.rates import CallTally, count_calls, count_resets
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.workers import compute
from proconsul.util.errors import ProconsulError, WireError
from proconsul.util.refusal import Refusal

WATCH_S = 3.0
WATCHES_MAX = 4
"""The leader of a large datacenter repeats its samples for up to 10 s."""
SAMPLES_TIMEOUT_S = 3.5
FAILING_SHARE = 0.95
"""From this share of errors, calls fail. It is below 1 because the last call may have no outcome yet."""


async def with_observed_calls(report: Report, call: MeshCall, token: str, rpc: RpcCaller) -> Report:
    """Adds the hop `traffic` to the paths that have had calls.

    If any call has not succeeded since the proxies started, it watches them for at least `WATCH_S`, so that
    earlier errors do not count. If real calls cannot confirm the verdict `works`, the report gets a caveat.
    """
    if report.verdict is Verdict.FAILS or call.source_peer:
        return _with_caveat(report, Refusal("Only the peer can measure its calls."))
    request = TrafficRequest(datacenter=call.datacenter, source=call.source, token=token)
    first = await _samples(request, rpc)
    try:
        totals = await compute(_by_target, report, [(ProxySample(), row) for row in first.values()])
        has_failures = any(tally.errors or tally.rejected for tally in totals.values())
        if not (has_failures or await compute(_has_unanswered, report, first.values())):
            caveat = await compute(_caveat, report, list(first.values()), totals)
            return _with_caveat(_with_hops(report, call, totals, {}), caveat)
        if pairs := await _watch(first, request, rpc):
            recent = await compute(_by_target, report, pairs)
            caveat = await compute(_caveat, report, list(first.values()), recent)
            return _with_caveat(_with_hops(report, call, totals, recent), caveat)
        reason = "Calls have failed earlier, and the proxies could not be read a second time."
        finding = traffic.JUST_CONNECTED.found(reason)
    except WireError:
        finding = traffic.UNREADABLE.found("The servers have sent invalid figures.")
    hop = Hop("traffic", call.datacenter).unknown(finding)
    return replace(report, verdict=hop.verdict, problem=hop)


def _with_caveat(report: Report, caveat: Refusal | None) -> Report:
    if caveat and report.verdict is Verdict.WORKS:
        return replace(report, caveat=caveat.reason)
    return report


def _caveat(
    report: Report, samples: list[ProxySample], seen: dict[str, CallTally]
) -> Refusal | None:
    """Returns why the calls that were `seen` cannot show that the application responds well, or None."""
    if not samples or any(sample.gap for sample in samples):
        return Refusal(
            f"A proxy of {report.source} could not be measured: see `proconsul mesh top`."
        )
    if not seen:
        return Refusal(
            f"No recent call has ended. If {report.source} is making calls, they may be hanging."
        )
    clusters = (cluster for sample in samples for cluster in sample.clusters())
    if any(cluster.protocol == "tcp" and _name(cluster.callee) in seen for cluster in clusters):
        return Refusal(
            f"Connections succeed, but TCP hides the errors of {report.destination}."
            f" {_way_to_http(report)}"
        )
    return None


def _way_to_http(report: Report) -> str:
    """With the hop `protocol`, only the caller uses TCP, as after `-protocol http` in a branch."""
    if any(hop.hop == "protocol" for path in report.paths for hop in path.hops):
        return "To see them, also set its Protocol in the primary's service-defaults."
    return "If it is a web server, add it with -protocol http."


async def _watch(
    first: dict[tuple[str, str], ProxySample], request: TrafficRequest, rpc: RpcCaller
) -> list[tuple[ProxySample, ProxySample]]:
    """Returns each sample with a later one, if there is one."""
    pairs = []
    for _ in range(WATCHES_MAX):
        await asyncio.sleep(WATCH_S)
        last = await _samples(request, rpc)
        pairs = [(row, last[key]) for key, row in first.items() if key in last and not row.gap]
        if all(earlier.read_at != later.read_at for earlier, later in pairs):
            break
    return [(earlier, later) for earlier, later in pairs if later.follows(earlier)]


def _has_unanswered(report: Report, samples: Iterable[ProxySample]) -> bool:
    """Returns True if callers wait or may have given up. Earlier responses hide that in the totals."""
    targets = {path.target for path in report.paths}
    return any(
        cluster.protocol != "tcp"
        and (
            count_resets(cluster.counters)
            or cluster.counters.get("upstream_rq_total", 0)
            > sum(cluster.counters.get(name, 0) for name in RESPONSES)
        )
        and _name(cluster.callee) in targets
        for sample in samples
        for cluster in sample.clusters()
    )


def _name(callee: Callee) -> str:
    target = DiscoveryTarget(
        service=callee.service,
        service_subset=callee.subset,
        datacenter=callee.datacenter,
        peer=callee.peer,
    )
    return target_name(target)


async def _samples(request: TrafficRequest, rpc: RpcCaller) -> dict[tuple[str, str], ProxySample]:
    try:
        async with asyncio.timeout(SAMPLES_TIMEOUT_S):
            proxies = await rpc(methods.TRAFFIC_SAMPLES, request)
    except ProconsulError, OSError:  # there is no leader, or it runs Consul
        return {}
    return {(proxy.node, proxy.sample.proxy_id): proxy.sample for proxy in proxies}


def _by_target(
    report: Report, pairs: Iterable[tuple[ProxySample, ProxySample]]
) -> dict[str, CallTally]:
    """A target on standby may be another upstream of the source, too, whose calls do not count."""
    targets = {path.target for path in report.paths}
    preferred = {path.target for path in report.paths if path.role != "standby"}
    tallies = defaultdict[str, CallTally](CallTally)
    for first, last in pairs:
        for callee, _, tally in count_calls(first.clusters(), last.clusters()):
            name = _name(callee)
            if tally.calls and name in (targets if tally.is_failover else preferred):
                tallies[name].add(tally)
    return dict(tallies)


def _with_hops(
    report: Report, call: MeshCall, totals: dict[str, CallTally], recent: dict[str, CallTally]
) -> Report:
    hops = {name: _earlier_hop(call, tally) for name, tally in totals.items()}
    hops |= {name: _recent_hop(call, tally) for name, tally in recent.items()}
    report = replace(report, paths=tuple(_extend(p, hops.get(p.target)) for p in report.paths))
    errors = sum(tally.errors for tally in recent.values())
    if not errors:
        doubt = next((hops[name] for name in recent or hops if hops[name].cause), None)
        if doubt is None or report.problem:
            return report
        return replace(report, verdict=doubt.verdict, problem=doubt)
    target = max(recent, key=lambda name: recent[name].errors)
    # A failing hop, such as an empty subset, explains the errors on its path. The traffic's hop is the last.
    on_path = (hop for path in report.paths if path.target == target for hop in path.hops)
    problem = next((hop for hop in on_path if hop.verdict is Verdict.FAILS), hops[target])
    if errors >= FAILING_SHARE * sum(tally.calls for tally in recent.values()):
        # A hop that was in doubt is a likelier cause than the application.
        is_explained = report.verdict is Verdict.UNKNOWN
        return replace(
            report, verdict=Verdict.FAILS, problem=report.problem if is_explained else problem
        )
    return report if report.problem else replace(report, verdict=Verdict.DEPENDS, problem=problem)


def _extend(path: Path, hop: Hop | None) -> Path:
    if hop is None:
        return path
    return replace(path, verdict=worst((path.verdict, hop.verdict)), hops=(*path.hops, hop))


def _earlier_hop(call: MeshCall, tally: CallTally) -> Hop:
    reason = f"Since the proxies started, {_outcome(tally)}."
    if tally.errors:
        reason += f" None has ended in the last {WATCH_S:g} s, so ask again while calls are made."
    hop = Hop("traffic", call.datacenter)
    # Only responses of the destination have a latency. The other hops have checked all other causes anew.
    if tally.errors == tally.calls and tally.latency_ms:
        return hop.unknown(traffic.CALLS_FAIL.found(reason, service=call.destination))
    return hop.works(reason)


def _recent_hop(call: MeshCall, tally: CallTally) -> Hop:
    hop = Hop("traffic", call.datacenter)
    reason = f"In the last seconds, {_outcome(tally)}."
    # A 4xx may be the caller's fault, but it is also how a sidecar denies a call.
    if not tally.errors and tally.rejected < FAILING_SHARE * tally.calls:
        return hop.works(reason)
    conclude = hop.fails if tally.errors >= FAILING_SHARE * tally.calls else hop.depends
    return conclude(traffic.CALLS_FAIL.found(reason, service=call.destination))


def _outcome(tally: CallTally) -> str:
    text = f"{tally.errors:.0f} of {tally.calls:.0f} calls failed"
    if tally.errors:
        text += f" ({tally.errors / tally.calls:.1%})"
    return text + (f", and {tally.rejected:.0f} were rejected (4xx)" if tally.rejected else "")
