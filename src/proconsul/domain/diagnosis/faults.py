"""The rules by which one failed component explains another. `ordering` applies them.

The catalog relates causes. These rules relate faults, such as `gateway/dc2`, and need all findings together:

    the findings show                                           the root cause is
    a server and a gateway that fail on one machine             the server
    a gateway that routes nothing, and servers that fail        a server known to be dead, or the gateway
    a timeout of dc2, and a cut to it or a known fault there    the cut or that fault
    replication that fails in dc2, and a cut to the primary     the cut
    two clocks differ, and one in dc2 is known to be wrong      the clock in dc2
    dc2 and dc3 blame each other, and a member of dc3 fails     that member
    dc2 and dc3 blame each other, and no member fails           the link between them

A cut is a finding that calls from one datacenter to another fail. A member is a server or a gateway.
Only the source of a link can measure it. The rules about cuts therefore apply only to reports that combine
the probes of several datacenters, and set `Finding.cut`.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from copy import replace
from typing import NamedTuple

from proconsul.domain.diagnosis.causes import replication, routes
from proconsul.domain.diagnosis.findings import Component, FaultPlace, Finding, FindingRow
from proconsul.domain.federation.remedies import Remedy

VIEW = "view"
"""The kind of fault of a datacenter that answers, but does not give us its report."""
SOME_CLOCK = FaultPlace(Component.CLOCK)
"""The fault of two clocks that differ, if it is not known which datacenter has the wrong one."""
SKEWED_SITES_MIN = 2
_DEAD_SERVER = routes.SERVER_UNREACHABLE, routes.SERVER_DOWN

type Explanation = tuple[FaultPlace | None, Finding]


class Viewpoint(NamedTuple):
    """The datacenter that makes a report, and its federation. A report about one site needs none."""

    home: str = ""
    primary: str = ""
    branches: Collection[str] = ()

    def allows(self, origin: Finding, effect: Finding) -> bool:
        """Returns False if the fault of a branch would hide that of another datacenter.

        A branch is not trusted, and can choose its errors. If the gateway of shop1 could explain a timeout
        of dc2, then shop1 could remove the remedy for dc2 from the hub's report.
        """
        place = place_of(origin)
        return place not in self.branches or place == self.home or place_of(effect) in (place, "")


class WrongClock(NamedTuple):
    """What each finding about two different clocks says once the wrong one is known."""

    fault: FaultPlace
    remedy: Remedy


def own_wrong_clock(
    here: str, node: str, *, skewed: AbstractSet[str], responding: AbstractSet[str]
) -> WrongClock | None:
    """Blames the clock of our server `node` if it differs from those of most other responding sites.

    Without this rule, a wrong clock at the hub would be a fault of each of its hundred sites. It takes more
    than three quarters, because two sites out of three may simply both be wrong. It also takes at least two,
    so that one hostile branch cannot blame us. Our own datacenter does not count.
    """
    count = len(skewed - {here})
    if count < SKEWED_SITES_MIN or 4 * count <= 3 * len(responding - {here}):
        return None
    return WrongClock(
        FaultPlace(Component.CLOCK, here), routes.CLOCK_SKEW.remedy_for(datacenter=here, node=node)
    )


class Faults:
    """The findings of a report, by their fault."""

    def __init__(self, findings: Sequence[Finding]) -> None:
        self._findings = findings
        self._cuts = {finding.cut: finding for finding in findings if finding.cut}
        self._by_fault: dict[FaultPlace | None, list[Finding]] = {}
        for finding in findings:
            if finding.fault:
                self._by_fault.setdefault(finding.fault, []).append(finding)

    def explanations(self, viewpoint: Viewpoint) -> Iterator[Explanation]:
        """Yields pairs of a fault and a finding that explains it. The first explanation of a fault counts.

        The finding of a broken link is new, because neither end has observed it. All others were given.
        """
        outgoing: dict[str, list[Finding]] = {}
        for source, target in sorted(self._cuts):
            outgoing.setdefault(source, []).append(self._cuts[source, target])
        for name in sorted({fault.site for fault in self._by_fault if fault} - {""}):
            yield from self._of_gateway_and_servers(name)
            yield from self._of_timeout(name, viewpoint.home, outgoing.get(name, ()))
            if cut := self._cuts.get((name, viewpoint.primary)) or self._cuts.get((name, name)):
                yield FaultPlace(Component.REPLICATION, name), cut
            clock = self._by_fault.get(FaultPlace(Component.CLOCK, name))
            if clock and name not in viewpoint.branches:
                yield SOME_CLOCK, clock[0]
        yield from self._of_mutual_blame()
        for finding in self._findings:  # A health check has no fault, but may explain one.
            if not finding.fault and finding.cause in replication.FAILS.follows_from:
                yield FaultPlace(Component.REPLICATION, finding.datacenter), finding

    def _of_gateway_and_servers(self, name: str) -> Iterator[Explanation]:
        """The server explains the gateway only if no gateway fails on another machine."""
        gateways = self._by_fault.get(FaultPlace(Component.GATEWAY, name))
        servers = self._by_fault.get(FaultPlace(Component.SERVERS, name))
        if not (gateways and servers):
            return
        dead = [row for row in servers if row.is_member or row.cause in _DEAD_SERVER]
        machines = {row.node for row in _members(gateways) or gateways} - {""}
        if machines and machines <= {row.node for row in dead}:
            yield gateways[0].fault, next(row for row in dead if row.node in machines)
        elif any(row.cause is routes.GATEWAY_ROUTES_NOTHING for row in gateways):
            yield (gateways[0].fault, dead[0]) if dead else (servers[0].fault, gateways[0])

    def _of_timeout(
        self, name: str, home: str, outgoing: Sequence[Finding]
    ) -> Iterator[Explanation]:
        """A timeout names no component, so any more precise fault of that datacenter explains it."""
        timeout = FaultPlace(Component.DATACENTER, name)
        wrong_key = next(iter(self._by_fault.get(FaultPlace(Component.GOSSIP_KEY), ())), None)
        if cut := self._cuts.get((home, name)) or wrong_key:
            yield timeout, cut
            yield FaultPlace(VIEW, name), cut
        for part in (Component.GATEWAY, Component.SERVERS, Component.CERTIFICATE):
            if known := self._by_fault.get(FaultPlace(part, name)):
                yield timeout, known[0]
        yield from ((timeout, cut) for cut in outgoing)

    def _of_mutual_blame(self) -> Iterator[Explanation]:
        """If two datacenters blame each other, the one with a failed member is at fault, or the network."""
        links: dict[FaultPlace, Finding] = {}
        for (source, target), cut in self._cuts.items():
            back = self._cuts.get((target, source))
            if back is None or source == target:
                continue
            is_mutual = place_of(cut) == target and place_of(back) == source
            if not is_mutual or _members(self._by_fault[cut.fault]):
                continue
            if _members(self._by_fault[back.fault]):
                yield cut.fault, back
            else:
                fault = FaultPlace.of_link(source, target)
                yield cut.fault, links.setdefault(fault, replace(cut, fault=fault))


def most_precise(reported: FindingRow, ours: Iterable[FindingRow]) -> FindingRow:
    """Returns the finding that describes a fault best. `ours` are our own probes' findings about it.

    If dc2 cannot reach our gateway, it reports that the gateway does not respond. Our own probes may show
    that the gateway works, and that only the route back to us fails. That finding has the right remedy.
    """
    if reported.cause != routes.REMOTE_GATEWAY_UNREACHABLE.code:
        return reported
    of_return = routes.UNREACHABLE_FROM_OUTSIDE.code, routes.NO_RETURN_ROUTE.code
    return next((row for row in ours if row.cause in of_return), reported)


def _members(findings: Sequence[Finding]) -> list[Finding]:
    return [finding for finding in findings if finding.is_member]


def place_of(finding: Finding) -> str:
    """Returns the datacenter with the failed component, which may not be the one that was probed."""
    return finding.fault.site if finding.fault else finding.datacenter
