"""The response of `mesh top`. Its JSON is public.

These rules and limits apply to the figures:

- gRPC's statuses count only if the protocol is `grpc`. The errors are `UNKNOWN`, `DEADLINE_EXCEEDED`,
  `UNIMPLEMENTED`, `INTERNAL`, `UNAVAILABLE` and `DATA_LOSS`.
- A call that no instance answers counts for the target that was requested. TCP that fails over without
  gateways counts for the first target whose checks pass, and a prepared query for its present result.
- Abandoned requests count as errors only while the destination sends that proxy no response at all.
- A TCP connection that the destination accepts and then closes is not an error.
- Percentiles are exact to 1 ms or a tenth, and Envoy updates them every 5 s.
- From 2,500 proxies, a datacenter is read only about every 12 s.
- An API gateway's own responses are sums over all hosts. They omit failed handshakes, malformed requests,
  CORS preflights and the responses of extensions. On a port that redirects some host, the status 500 of an
  invalid route counts as a redirect, because Envoy has one counter for both.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from copy import replace

from proconsul.domain.base import GoStruct
from proconsul.domain.diagnosis.causes import traffic
from proconsul.domain.diagnosis.findings import FindingRow, declared_in
from proconsul.domain.mesh.traffic import DatacenterTraffic, MeasuredCall, ProxySample, SampledProxy
from proconsul.util.gocase import go_lower
from proconsul.util.printable import plain_name

NAMES_MAX = 5
"""How many proxies a gap names."""
BRANCH_ROWS_MAX = 200
"""The limit for each list of a branch."""
BRANCH_TOP_MAX = 3
"""How many calls of a branch compete for the top of the list. Its others come last."""
_GAPS = {cause.id: cause for cause in declared_in(vars(traffic)) if cause is not traffic.CALLS_FAIL}
"""Agents choose the cause of a gap, and must not be able to suggest any other remedy."""


class MeasuredService(GoStruct, frozen=True):
    """A service of which at least one proxy was read."""

    service: str
    datacenter: str


class TrafficReport(GoStruct, frozen=True):
    """The active calls of all datacenters, the worst and busiest first."""

    window_seconds: float
    """The shortest time over which a datacenter has averaged, or 0 if nothing was measured."""
    calls: list[MeasuredCall]
    measured: list[MeasuredService]
    gaps: list[FindingRow]


def combine_traffic(
    datacenters: Mapping[str, DatacenterTraffic | None],
    gaps: Sequence[FindingRow],
    service: str,
    datacenter: str,
    *,
    branches: Collection[str] = (),
) -> TrafficReport:
    """Returns the report with the calls of which one end has this service and datacenter. "" is any.

    All gaps stay, since an unread proxy may be calling that service.
    """
    answered = {
        name: _bounded(part) if name in branches else part
        for name, part in datacenters.items()
        if part is not None
    }
    calls = [
        replace(call, source_datacenter=name)  # a datacenter speaks only for its own callers
        for name, part in answered.items()
        for call in part.calls
    ]
    calls = [call for call in calls if _has_end(call, go_lower(service), datacenter)]
    calls.sort(key=lambda call: (-call.errors, -call.rate, call.source, call.destination))
    calls = _fairly_ordered(calls, branches)
    unread = (gap for name, part in answered.items() for gap in _gaps(name, part.unread))
    windows = (
        (name in branches, part.window_seconds) for name, part in answered.items() if part.measured
    )
    return TrafficReport(
        window_seconds=min(windows, default=(False, 0.0))[1],
        calls=calls,
        measured=[
            MeasuredService(caller, name)
            for name, part in answered.items()
            for caller in part.measured
        ],
        gaps=[*gaps, *unread],
    )


def _bounded(part: DatacenterTraffic) -> DatacenterTraffic:
    """Returns the worst and busiest calls of a branch, with short names. The other callers become a gap."""
    ranked = sorted(part.calls, key=lambda call: (-call.errors, -call.rate))
    too_large = ProxySample(gap=traffic.TOO_LARGE.id)
    omitted = sorted({call.source for call in ranked[BRANCH_ROWS_MAX:]})
    unread = [*(SampledProxy(source, "", too_large) for source in omitted), *part.unread]
    calls = [
        replace(
            call,
            source=plain_name(call.source),
            destination=plain_name(call.destination),
            destination_datacenter=plain_name(call.destination_datacenter),
            destination_peer=plain_name(call.destination_peer),
            protocol=plain_name(call.protocol),
            local_reply=plain_name(call.local_reply),
        )
        for call in ranked[:BRANCH_ROWS_MAX]
    ]
    return replace(
        part,
        calls=calls,
        measured=list(map(plain_name, part.measured[:BRANCH_ROWS_MAX])),
        unread=[
            SampledProxy(plain_name(row.service), plain_name(row.node), row.sample)
            for row in unread[:BRANCH_ROWS_MAX]
        ],
    )


def _fairly_ordered(calls: list[MeasuredCall], branches: Collection[str]) -> list[MeasuredCall]:
    """Keeps the order, except that no branch can push the calls of others off the screen."""
    counts = Counter[str]()
    ranked = []
    for call in calls:
        counts[call.source_datacenter] += call.source_datacenter in branches
        ranked.append((max(counts[call.source_datacenter], BRANCH_TOP_MAX), call))
    return [call for _, call in sorted(ranked, key=lambda pair: pair[0])]


def _has_end(call: MeasuredCall, service: str, datacenter: str) -> bool:
    ends = (call.source, call.source_datacenter), (call.destination, call.destination_datacenter)
    return any(service in ("", go_lower(name)) and datacenter in ("", at) for name, at in ends)


def _gaps(datacenter: str, unread: Sequence[SampledProxy]) -> Iterator[FindingRow]:
    by_cause = defaultdict[str, list[str]](list)
    for proxy in unread:
        name = f"{proxy.service} on {proxy.node}" if proxy.node else proxy.service
        by_cause[_GAPS.get(proxy.sample.gap, traffic.UNREADABLE).id].append(name)
    for code, names in sorted(by_cause.items()):
        cause = _GAPS[code]
        shown = ", ".join(sorted(names)[:NAMES_MAX])
        more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
        reason = f"The calls of {shown}{more} are not counted. {cause.description}"
        yield FindingRow.of(cause.found(reason, datacenter=datacenter))
