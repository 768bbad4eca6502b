"""Finds the services that are down by comparing the reports of all sites. There is no I/O here.

A finding is at a site only if that site has reported the dead instances or the failing call. So a branch
cannot invent a fault of another site.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import NamedTuple

from proconsul.domain.diagnosis.causes import services
from proconsul.domain.diagnosis.findings import Cause, Finding
from proconsul.domain.diagnosis.site_report import CallPath, DownService, FailedPart, SiteReport
from proconsul.domain.federation.remedies import NO_HELP, fill_note, investigate, provided
from proconsul.domain.mesh.shared_envoy import SHARED_UNIT
from proconsul.util.gocase import go_lower
from proconsul.util.quoting import quoted_name

_PLACE = "{node} in {datacenter}"
_EVIDENCE: dict[str, tuple[str, str]] = {
    FailedPart.SIDECAR: (f"the sidecar on {_PLACE} fails its check", "restart the sidecar of {name} on"),
    FailedPart.NODE: (f"the machine {_PLACE} is off, or fails a check", "start or repair the machine"),
    FailedPart.MAINTENANCE: (f"it is in maintenance on {_PLACE}", "end the maintenance of {name} on"),
}  # fmt: skip
"""The state of an instance, and the beginning of its remedy, unless the application itself fails."""
_OF_DEVICE = (
    f"the device at {{address}} fails the check from {_PLACE}",
    "start or repair the device at {address}, and make sure that it is reachable from",
)
_FIND_UNIT = investigate("run `proconsul status` there")


class Outage(NamedTuple):
    """A finding about a service, before the reader's permissions are applied."""

    cause: Cause
    site: str
    service: str
    down: DownService | None = None
    caller_site: str = ""
    caller: str = ""
    unknown_sites: tuple[str, ...] = ()
    """The datacenters that the calls name, if they have no other target and none of them exists."""
    routed_to: str = ""
    """A service that gets the calls instead of `service`, whose own instances then do not matter."""

    def finding(self, may_read: Callable[[str, str], bool]) -> Finding:
        """Returns the finding without the names for which `may_read(site, service)` is False."""
        site = self.site
        if not may_read(site, self.service):
            reason = f"a service that the token may not read has no healthy instance in {site}"
            if self.cause is services.DEVICE_FAILS:
                reason = f"a device of a service that the token may not read fails in {site}"
            remedy = investigate("ask again with a global token that reads all services")
            return self.cause.found(reason, datacenter=site, remedy=remedy)
        caller = self.caller if self.caller and may_read(self.caller_site, self.caller) else ""
        calls = f"calls from {quoted_name(caller)} in {self.caller_site}" if caller else "its calls"
        service = quoted_name(self.service)
        if self.unknown_sites:
            there = " and ".join(map(quoted_name, self.unknown_sites))
            return self.cause.found(
                f"{calls} go to {service} in {there}, which is not a datacenter of the federation",
                datacenter=site,
                service=self.service,
                remedy=investigate(
                    "change or remove the upstream or the config entry that names it"
                )
                + provided("it was removed by mistake", investigate("invite it again")),
            )
        if self.down is None:
            if self.routed_to:
                # The history has no callers, and its readers need only the permission for `service`.
                is_named = caller and may_read(site, self.routed_to)
                target = quoted_name(self.routed_to) if is_named else "another service"
                service += f" leads to {target}, which"
            return self.cause.found(
                f"{service} has no instance that can take {calls}",
                datacenter=site,
                service=self.service,
                values={"source": caller},
            )
        node = self.down.node
        names = {"node": node, "datacenter": site, "name": self.service}
        state, action = _EVIDENCE.get(self.down.part, (f"its check on {_PLACE} fails", ""))
        if self.down.address and self.down.part == FailedPart.APPLICATION:
            names["address"] = self.down.address
            state, action = _OF_DEVICE
        elif self.down.address and self.down.part == FailedPart.SIDECAR:
            action = f"run `systemctl restart {SHARED_UNIT}` on"  # The devices share one Envoy.
        remedy = investigate(action + " " + _PLACE, **names) if action else ()
        if remedy and self.down.part == FailedPart.SIDECAR:
            # The report names neither the instance nor its unit, and a device may have its own sidecar.
            remedy += provided(NO_HELP if self.down.address else "you need its unit", _FIND_UNIT)
        effect = {
            services.DOWN: f", so {calls} fail",
            services.FAILED_OVER: f", so {calls} fail over",
        }
        count = self.down.instances
        if self.cause is services.DEVICE_FAILS:
            lack = f"{service} works without {count} of its devices"
        elif count > 1:
            lack = f"none of the {count} instances of {service} is healthy"
        else:
            lack = f"{service} has no healthy instance"
        return self.cause.found(
            f"{lack}{effect.get(self.cause, '')}: {fill_note(state, names)}",
            datacenter=site,
            node=node,
            service=self.service,
            remedy=remedy or None,
        )


def find_outages(
    reports: Mapping[str, SiteReport], may_exist: Callable[[str], bool], silent: Collection[str]
) -> list[Outage]:
    """Returns one outage for each dead service of a site, and one for each that its calls do not find.

    A datacenter without a report is assumed to take the calls if it `may_exist` and is not `silent`.
    A silent one has its own finding, so no service counts as missing there.
    """
    down = {
        (site, go_lower(row.name)): row for site, report in reports.items() for row in report.down
    }
    serving = {
        site: frozenset(report.serving)
        for site, report in reports.items()
        if report.serving is not None
    }

    def may_serve(site: str, service: str) -> bool:
        if site in serving:
            return service in serving[site]
        return (site, service) not in down and site not in silent and may_exist(site)

    def of_path(site: str, path: CallPath) -> Iterator[Outage]:
        remote = [target for target in path.targets if target[0] != site]
        works = path.has_fallback or any(may_serve(*target) for target in remote)
        dead = [target for target in path.targets if target in down]
        for target in dead:
            row = down[target]
            if not (works and row.part == FailedPart.MAINTENANCE):
                cause = services.FAILED_OVER if works else services.DOWN
                yield Outage(cause, target[0], row.name, row, site, path.caller)
        if path.caller and not (works or dead or any(name in silent for name, _ in remote)):
            named = tuple(dict.fromkeys(name for name, _ in path.targets))
            unknown = () if any(map(may_exist, named)) else named
            tried = [name for _, name in path.targets]
            other = "" if go_lower(path.service) in tried else min(tried, default="")
            yield Outage(
                services.MISSING, site, path.service, None, site, path.caller, unknown, other
            )

    found = [
        outage
        for site, report in sorted(reports.items())
        for path in report.paths
        for outage in of_path(site, path)
    ]
    found.sort(key=lambda outage: (outage.cause.severity.rank, not outage.caller))
    found += (
        Outage(services.UNHEALTHY, site, row.name, row)
        for (site, _), row in down.items()
        if row.part != FailedPart.MAINTENANCE
    )
    found += (
        Outage(services.DEVICE_FAILS, site, row.name, row)
        for site, report in reports.items()
        for row in report.weakened or ()
    )
    first: dict[tuple[str, str, bool], Outage] = {}
    for outage in found:
        first.setdefault((outage.site, go_lower(outage.service), outage.down is None), outage)
    return list(first.values())
