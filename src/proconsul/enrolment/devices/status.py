"""Compares a site's declared devices with its catalog, for `machines devices`, the console and the finding.

The centre compares its own entry with the site's catalog. So a device counts as served only once the change
has arrived there, and the machine has applied it.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterator, Mapping
from copy import replace
from typing import NamedTuple

from proconsul.domain.catalog.types import (
    CONNECT_PROXY,
    CRITICAL,
    SERF_CHECK_ID,
    HealthCheck,
    NodeInfo,
)
from proconsul.domain.diagnosis.causes.machine import DEVICE_NOT_SERVED
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.enrolment.device_reports import (
    DeviceReport,
    DeviceReportQuery,
    DeviceState,
    DeviceStatus,
)
from proconsul.domain.enrolment.devices import DECLARED_META, refusal_id
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.served_devices import (
    named_machines,
    networks_of,
    permitted,
    serving_problem,
)
from proconsul.domain.mesh.config_entries.devices import Device, DevicesConfigEntry
from proconsul.domain.mesh.shared_envoy import SHARED_UNIT
from proconsul.domain.options import NodeSpecificRequest
from proconsul.enrolment.devices.adoption import added_devices
from proconsul.enrolment.issuer import check_target
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.rpc import methods
from proconsul.rpc.table import Call
from proconsul.runtime.scope import run_concurrently
from proconsul.server.context import ServerContext
from proconsul.util.errors import ProconsulError
from proconsul.util.printable import plain_text
from proconsul.util.refusal import Refusal

RESPONSE_S = 5.0
_NOT_YET = "it has not applied the entry yet, which needs this release and a shared Envoy there"
_NOT_LISTENING = (
    "its Envoy is still starting, or has stopped: if this lasts for a minute, run"
    f" `systemctl restart {SHARED_UNIT}` there"
)
_REMOVED = (
    "removed since this entry was written: to serve it again, repeat `proconsul config write`"
)


class MachineVerdict(NamedTuple):
    """The state of one device on one machine."""

    state: DeviceState
    reason: str = ""


class MachineRows:
    """One machine's rows in the catalog. A branch may have made them up."""

    def __init__(self, node: NodeInfo | None) -> None:
        self._is_listed = node is not None
        self._sidecars = {
            row.proxy.destination_service_id: row
            for row in (node and node.services) or ()
            if row.kind == CONNECT_PROXY and DECLARED_META.items() <= (row.meta or {}).items()
        }
        self._failing = defaultdict[str, list[HealthCheck]](list)
        """By the ID of their service, or "" for the node."""
        for check in (node and node.checks) or ():
            if check.status == CRITICAL:
                self._failing[check.service_id].append(check)

    def evaluate(self, device: Device) -> MachineVerdict:
        """Returns the state of a device that the servers let this machine serve."""
        if not self._is_listed:
            return MachineVerdict(DeviceState.NOT_SERVED, "it is not in the catalog")
        for check in self._failing[""]:
            is_gone = check.check_id == SERF_CHECK_ID
            reason = "its agent does not respond" if is_gone else f"it fails {_describe(check)}"
            return MachineVerdict(DeviceState.NOT_SERVED, reason)
        for check in self._failing[refusal_id(device.name)]:
            return MachineVerdict(DeviceState.NOT_SERVED, plain_text(check.output))

        # A sidecar with the earlier address or ports does not serve what is declared now.
        sidecar = self._sidecars.get(device.name)
        target = sidecar and ExternalTarget.from_config(
            sidecar.proxy.config, sidecar.proxy.local_service_port
        )
        is_current = target and (target.host, target.ports) == (device.address, device.port_list)
        if not (sidecar and is_current):
            return MachineVerdict(DeviceState.NOT_SERVED, _NOT_YET)
        for check in self._failing[sidecar.id]:
            if check.type != "alias":
                return MachineVerdict(DeviceState.NOT_SERVED, _envoy_fault(check))
        for check in self._failing[device.name]:
            return MachineVerdict(
                DeviceState.DOWN, plain_text(check.output) or "the check has not passed yet"
            )
        return MachineVerdict(DeviceState.SERVED)


def _envoy_fault(check: HealthCheck) -> str:
    """The catalog has no times, so an Envoy that is starting looks like one that has stopped."""
    if not check.output or check.output.endswith("connection refused"):
        return _NOT_LISTENING
    return f"its Envoy fails {_describe(check)}"


def _describe(check: HealthCheck) -> str:
    return plain_text(f"the check {check.name}: {check.output}")


def evaluate(
    record: Membership, entry: DevicesConfigEntry, catalogs: Mapping[str, MachineRows | Refusal]
) -> Iterator[DeviceStatus]:
    """Yields the status of each device. `catalogs` has the rows of each named machine, or why it cannot."""
    machines = named_machines(record, entry.name)
    for device in entry.devices or ():
        left = permitted(record, entry.name, device)
        verdicts = {}
        for machine in machines:
            rows = catalogs[machine.node]
            if left is None:
                verdicts[machine.node] = MachineVerdict(
                    DeviceState.NOT_SERVED, f"it was {_REMOVED}"
                )
            elif problem := serving_problem(record, machine, device):
                verdicts[machine.node] = MachineVerdict(DeviceState.NOT_SERVED, problem.reason)
            elif isinstance(rows, Refusal):
                verdicts[machine.node] = MachineVerdict(DeviceState.UNKNOWN, rows.reason)
            else:
                verdicts[machine.node] = rows.evaluate(left)
        status = _combined(device, entry.name, verdicts)
        if left and left != device:
            note = f"the port {device.port_list.without(left.port_list)} was {_REMOVED}"
            reason = "; ".join(filter(None, (status.reason, note)))
            status = replace(status, ports=str(left.port_list), reason=reason)
        yield status


def _combined(device: Device, site: str, verdicts: Mapping[str, MachineVerdict]) -> DeviceStatus:
    states = {verdict.state for verdict in verdicts.values()}
    reasons = [f"{node}: {row.reason}" for node, row in verdicts.items() if row.reason]
    if not verdicts:
        reasons = [
            f"no machine is named: run `proconsul machines grant -devices NETWORK {site}/NODE`"
        ]
    serving = DeviceState.SERVED, DeviceState.DOWN
    return DeviceStatus(
        name=device.name,
        address=device.address,
        ports=str(device.port_list),
        state=next((state for state in DeviceState if state in states), DeviceState.NOT_SERVED),
        nodes=tuple(node for node, row in verdicts.items() if row.state in serving),
        reason="; ".join(reasons),
    )


async def report(context: ServerContext, request: DeviceReportQuery, call: Call) -> DeviceReport:
    """`Machines.DeviceReport`. It reads the site's catalog with the caller's token."""
    call.authorizer.require("operator:read")
    entries = context.store.config_entries
    sites = sorted(row.name for row in entries.all_of_type(DevicesConfigEntry).value)
    site = request.site or (
        context.datacenter if context.datacenter in sites or not sites else sites[0]
    )
    check_target(context, site)
    record = context.membership.refresh()
    networks = {row.node: networks_of(record, row) for row in named_machines(record, site)}

    async def read(node: str) -> MachineRows | Refusal:
        query = NodeSpecificRequest(
            datacenter=site, node=node, token=request.token, allow_stale=True
        )
        try:
            async with asyncio.timeout(RESPONSE_S):
                response = await context.call(methods.INTERNAL_NODE_INFO, query)
        except (ProconsulError, TimeoutError) as error:
            return Refusal(f"{site} does not respond: {plain_text(str(error)) or 'timeout'}")
        if response.is_filtered or not call.authorizer.node_read(node):
            return Refusal("the token may not read this node and all its services")
        return MachineRows(next(iter(response.dump or ()), None))

    catalogs = dict(
        zip(networks, await run_concurrently("devices", map(read, networks)), strict=True)
    )
    devices = tuple(evaluate(record, entries.devices(site), catalogs))
    added = tuple(added_devices(record, site, call.authorizer.service_read))
    return DeviceReport(site, devices, networks, tuple(sites), added)


def findings(context: ServerContext) -> Iterator[Finding]:
    """Yields a finding if this datacenter has devices that no machine serves."""
    here = context.datacenter
    entry = context.store.config_entries.devices(here)
    if not entry.devices:
        return
    record = context.membership.current
    catalogs = {row.node: _own_rows(context, row.node) for row in named_machines(record, here)}
    unserved = [
        row for row in evaluate(record, entry, catalogs) if row.state is DeviceState.NOT_SERVED
    ]
    if unserved:
        yield DEVICE_NOT_SERVED.found(
            f"{here} does not serve {len(unserved)} of its {len(entry.devices)} declared devices."
            f" The first is {unserved[0].name} ({unserved[0].reason})",
            datacenter=here,
        )


def _own_rows(context: ServerContext, node: str) -> MachineRows:
    catalog = context.store.catalog
    if (found := catalog.node_services(node).value) is None:
        return MachineRows(None)
    services = list((found.services or {}).values())
    return MachineRows(NodeInfo(services=services, checks=list(catalog.node_checks(node).value)))
