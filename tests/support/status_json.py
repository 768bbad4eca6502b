"""Selects from the JSON of `federation status` what concerns one datacenter."""

from typing import Any

_LISTS = {"server": "Servers", "gateway": "Gateways", "remote-gateway": "RemoteGateways"}


def findings_in(report: dict[str, Any], *found_by: str, datacenter: str = "") -> list[Any]:
    """Returns the findings that are no details. Without arguments, they are of any origin and place."""
    return [
        row
        for row in report["Findings"]
        if not row["IsDetail"]
        and (row["FoundBy"] in found_by or not found_by)
        and datacenter in ("", row["Datacenter"])
    ]


def route_in(report: dict[str, Any], datacenter: str) -> dict[str, Any] | None:
    """Returns a datacenter's row with its probes by kind. The row and each probe include their finding."""
    row = next((row for row in report["Datacenters"] if row["Datacenter"] == datacenter), None)
    if row is None:
        return None
    found = {
        (each["FoundBy"], each["Target"]): each
        for each in report["Findings"]
        if each["Datacenter"] == datacenter
    }
    route = found.get(("call", ""), {}) | row | {key: [] for key in _LISTS.values()}
    for probe in report["Probes"]:
        if probe["Datacenter"] == datacenter:
            finding = found.get((probe["Kind"], probe["Node"] or probe["Address"]), {})
            route[_LISTS[probe["Kind"]]].append(finding | probe)
    return route
