"""Explains why a device that a site's entry declares has no proxy. There is no I/O here."""

from proconsul.diagnostics.calls.facts import Facts
from proconsul.diagnostics.calls.report import Hop
from proconsul.domain.diagnosis.causes import calls
from proconsul.domain.diagnosis.causes.machine import DEVICE_NOT_SERVED
from proconsul.domain.enrolment.device_reports import DeviceReportQuery, DeviceState
from proconsul.rpc import methods


def with_declaration(facts: Facts, destination: Hop, service: str) -> Hop:
    """Returns `destination`, unless it lacks a declared device and the token may read why."""
    if not destination.has_cause(calls.NOT_REGISTERED, calls.NO_SIDECAR):
        return destination
    site = destination.datacenter
    query = DeviceReportQuery(datacenter=facts.home, site=site)
    report = facts.get(methods.MACHINES_DEVICE_REPORT, query).response
    for row in report.devices if report else ():
        if row.name == service and row.state is DeviceState.NOT_SERVED:
            reason = f"{service} is declared for {site}, but not served ({row.reason})."
            remedy = DEVICE_NOT_SERVED.remedy_for(datacenter=site)
            finding = calls.NOT_REGISTERED.found(reason, remedy=remedy)
            return Hop("destination", site).fails(finding)
    return destination
