"""The response of `mesh top`. Its JSON is public, and docs/how-to/traffic.md describes it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from proconsul.diagnostics.inventory.rows import DatacenterFinding
from proconsul.domain.base import GoStruct
from proconsul.domain.diagnosis.causes import traffic
from proconsul.domain.diagnosis.findings import declared_in
from proconsul.domain.mesh.traffic import DatacenterTraffic, MeasuredCall, SampledProxy
from proconsul.util.gocase import go_lower

NAMES_MAX = 5
"""How many proxies a gap names."""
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
    gaps: list[DatacenterFinding]


def combine_traffic(
    datacenters: Mapping[str, DatacenterTraffic | None],
    gaps: Sequence[DatacenterFinding],
    service: str,
    datacenter: str,
) -> TrafficReport:
    """Returns the report with the calls of which one end has this service and datacenter. "" is any.

    All gaps stay, since an unread proxy may be calling that service.
    """
    answered = {name: part for name, part in datacenters.items() if part is not None}
    calls = [
        replace(call, source_datacenter=name)  # a datacenter speaks only for its own callers
        for name, part in answered.items()
        for call in part.calls
    ]
    calls = [call for call in calls if _has_end(call, go_lower(service), datacenter)]
    calls.sort(key=lambda call: (-call.errors, -call.rate, call.source, call.destination))
    unread = (gap for name, part in answered.items() for gap in _gaps(name, part.unread))
    windows_s = (part.window_seconds for part in answered.values() if part.measured)
    return TrafficReport(
        window_seconds=min(windows_s, default=0.0),
        calls=calls,
        measured=[
            MeasuredService(caller, name)
            for name, part in answered.items()
            for caller in part.measured
        ],
        gaps=[*gaps, *unread],
    )


def _has_end(call: MeasuredCall, service: str, datacenter: str) -> bool:
    ends = (call.source, call.source_datacenter), (call.destination, call.destination_datacenter)
    return any(service in ("", go_lower(name)) and datacenter in ("", at) for name, at in ends)


def _gaps(datacenter: str, unread: Sequence[SampledProxy]) -> Iterator[DatacenterFinding]:
    by_cause = defaultdict[str, list[str]](list)
    for proxy in unread:
        name = f"{proxy.service} on {proxy.node}" if proxy.node else proxy.service
        by_cause[_GAPS.get(proxy.sample.gap, traffic.UNREADABLE).id].append(name)
    for code, names in sorted(by_cause.items()):
        cause = _GAPS[code]
        shown = ", ".join(sorted(names)[:NAMES_MAX])
        more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
        reason = f"The calls of {shown}{more} are not counted. {cause.description}"
        yield DatacenterFinding.of(cause.found(reason, datacenter=datacenter))
