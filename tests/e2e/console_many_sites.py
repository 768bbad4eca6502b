"""Shows the console a large federation without agents.

The matrix comes from the real collector and `LiveMatrix`, on the network model of `ManySites`. Services,
machines, calls and the history are invented to match it.
"""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from copy import replace
from itertools import product
from typing import Any
from urllib.parse import urlsplit

import msgspec
from playwright.sync_api import Page, Route

from proconsul.diagnostics.overview.live_matrix import LiveMatrix
from proconsul.diagnostics.overview.matrix import Matrix
from proconsul.diagnostics.sites.history.reading import entries_of
from proconsul.diagnostics.sites.history.recording import episodes_of
from proconsul.diagnostics.sites.outages import Outage
from proconsul.domain.diagnosis import history as h
from proconsul.domain.diagnosis.causes import routes, services
from proconsul.domain.diagnosis.findings import Finding, FindingRow, Severity
from proconsul.domain.diagnosis.site_report import (
    DownService,
    FailedPart,
    FindingsReport,
    SiteFindings,
)
from proconsul.interfaces.console.files import PAGE
from proconsul.runtime.scope import TaskScope
from proconsul.util.clock import rfc3339
from tests.support.many_sites import HUB, ManySites, modelled_probes
from tests.support.probe_report_support import wall
from tests.support.virtual_time import VirtualTimeLoop

URL = "http://127.0.0.1"
_PLACES = {
    "consul": "",
    "navigation": "ship",
    "orders": HUB,
    "scanner": "shop",
    "stock": "depot",
    "till": "shop",
    "vending": "kiosk",
}
"""How the names of the datacenters begin in which each service runs."""
_UPSTREAMS = {
    "navigation": "orders",
    "scanner": "till",
    "stock": "orders",
    "till": "orders",
    "vending": "orders",
}


def troubled(total: int) -> ManySites:
    """Returns two relays and their spokes. Four of these fail, and half of the ships are away."""
    sites = ManySites(total, (HUB, "paris"))
    sites.off = {"shop-047", "depot-083", *sorted(sites.ships)[::2]}
    sites.closed = {"kiosk-062"}
    sites.expired = {"shop-015"}
    return sites


def three_in_trouble() -> dict[str, Any]:
    """Returns the responses about 100 sites: one is off, one has a dead till, one an old certificate."""
    sites = ManySites(100, (HUB, "paris"))
    sites.off = {"shop-047", *sorted(sites.ships)[::3]}
    sites.silent = {"shop-047"}
    sites.expired = {"depot-083"}
    return responses_about(sites, dead_till="shop-015")


def responses_about(sites: ManySites, dead_till: str = "") -> dict[str, Any]:
    """Returns the responses by their paths below `/v1/`. `dead_till` is a shop whose till is critical."""
    with ThreadPoolExecutor() as pool:  # Playwright has an event loop in this thread.
        matrix = pool.submit(_matrix, sites).result()
    report = {
        "Datacenter": HUB,
        "PrimaryDatacenter": HUB,
        "State": matrix.state,
        "Omitted": 0,
        "Datacenters": matrix.datacenters,
        "Links": matrix.links,
        "Causes": matrix.causes,
        "Relays": matrix.relays,
        "Spokes": matrix.spokes,
        "OutboundOnly": matrix.outbound_only,
        "OftenOffline": matrix.often_offline,
    }
    views = {row.name: str(row.view) for row in matrix.datacenters}
    machines = [_machine(*pair) for pair in views.items()]
    return {
        "internal/console": {"Datacenter": HUB, "PrimaryDatacenter": HUB},
        "catalog/datacenters": sites.names,
        "internal/federation/matrix": msgspec.to_builtins(report),
        "internal/federation/impact": {"Services": [], "Calls": [], "Gaps": []},
        "internal/federation/services": _services(views, dead_till),
        "internal/federation/findings": _findings(views, dead_till),
        "internal/federation/calls": {"Calls": _calls(views, dead_till), "Gaps": []},
        "internal/mesh/traffic": _traffic(_calls(views, dead_till)),
        "internal/federation/history": _history(views, dead_till),
        "operator/machines": {"Managed": True, "Machines": machines},
    }


def serve(page: Page, responses: dict[str, Any]) -> None:
    """Answers all requests of the page, as an agent without ACLs would."""

    def respond(route: Route) -> None:
        _, area, path = urlsplit(route.request.url).path.split("/", 2)
        if area == "ui":
            route.fulfill(path=PAGE / (path or "index.html"))
        elif path in responses:
            route.fulfill(json=responses[path])
        else:
            route.fulfill(status=401 if path.startswith("acl/") else 404)

    page.route(f"{URL}/*/**", respond)


def _matrix(sites: ManySites) -> Matrix:
    async def complete() -> Matrix:
        async with TaskScope("matrix") as scope:
            return (await LiveMatrix(sites.client(), scope.spawn, wall).get(0, 0))[1]

    with modelled_probes(), asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        return runner.run(complete())


def _ago(minutes: float) -> str | None:
    return rfc3339(time.time() - 60 * minutes)


def _services(views: dict[str, str], dead_till: str) -> dict[str, Any]:
    rows = []
    for service, prefix in _PLACES.items():
        places = [name for name in views if name.startswith(prefix)]
        live = {name: [1, 0, 0] for name in places if views[name] == "live"}
        if service == "till" and dead_till:
            live[dead_till] = [0, 0, 1]
        unknown = [name for name in places if name not in live]
        common = {"Kind": "", "InMesh": bool(prefix), "Tags": [], "Drained": {}}
        rows.append({"Name": service, "Instances": live, "Unknown": unknown, **common})
    contacts = [
        {"Name": name, "Status": view.replace("live", "ok")} for name, view in views.items()
    ]
    return {"Datacenters": contacts, "Services": rows}


def _findings_of(name: str, view: str, dead_till: str) -> list[Finding]:
    if view != "live":
        cause = routes.OFFLINE if view == "offline" else routes.SITE_SILENT
        return [cause.found(f"{name} does not respond", datacenter=name)]
    if name == dead_till:
        down = DownService(name="till", node="s1", instances=1, part=FailedPart.APPLICATION)
        return [Outage(services.DOWN, name, "till", down, name, "scanner").finding(lambda *_: True)]
    return []


def _findings(views: dict[str, str], dead_till: str) -> object:
    rows = []
    for name, view in sorted(views.items()):
        found = _findings_of(name, view, dead_till)
        severity = found[0].severity if found else None
        rows.append(SiteFindings(name, view == "live", severity, tuple(map(FindingRow.of, found))))
    return msgspec.to_builtins(FindingsReport(HUB, tuple(rows)))


def _calls(views: dict[str, str], dead_till: str) -> list[dict[str, Any]]:
    calls = []
    for (source, destination), name in product(_UPSTREAMS.items(), views):
        if views[name] == "live" and name.startswith(_PLACES[source]):
            is_dead = (destination, name) == ("till", dead_till)
            target = {
                "Service": destination,
                "Datacenter": HUB if destination == "orders" else name,
                "Healthy": int(not is_dead),
                "Role": "skipped" if is_dead else "used",
                "Failover": False,
                "Decision": "allow",
            }
            calls.append(
                {
                    "Source": source,
                    "Datacenter": name,
                    "Destination": destination,
                    "Targets": [target],
                }
            )
    return calls


def _traffic(calls: list[dict[str, Any]]) -> dict[str, Any]:
    """Every seventh call is idle, and the others have different rates."""
    measured = [{"Service": call["Source"], "Datacenter": call["Datacenter"]} for call in calls]
    rows = []
    for number, call in enumerate(calls):
        (target,) = call["Targets"]
        if rate := number % 7 if target["Healthy"] else 3:
            rows.append(
                {
                    "Source": call["Source"],
                    "SourceDatacenter": call["Datacenter"],
                    "Destination": target["Service"],
                    "DestinationDatacenter": target["Datacenter"],
                    "Protocol": "http",
                    "Rate": rate,
                    "Errors": 0 if target["Healthy"] else rate,
                    "Rejected": 0,
                    "P50": 10,
                    "P95": 20 + number % 40,
                }
            )
    return {"Calls": rows, "Measured": measured, "Gaps": []}


def _machine(name: str, view: str) -> dict[str, Any]:
    contact = {"Status": "connected", "Address": "10.0.0.1", "Version": "0.1.0"}
    if view != "live":
        contact = {"Status": f"datacenter-{view}", "LastSeen": _ago(20)}
    row = {"Datacenter": name, "Node": "s1", "Roles": ["server"], "State": "active"}
    return {**row, "Contact": contact}


def _history(views: dict[str, str], dead_till: str) -> object:
    now_s = int(time.time())
    day = now_s - 86_400, now_s
    sites = []
    for name, view in sorted(views.items()):
        until_s = now_s if view == "live" else now_s - 7200
        leader = h.Episode(h.LEADER, Severity.NOTE, "s1", reason="s1 is the leader")
        episodes = [replace(leader, began_s=day[0], until_s=until_s)]
        found = episodes_of(_findings_of(name, view, dead_till))
        episodes += (replace(row, began_s=now_s - 7180, until_s=now_s) for row in found)
        history = h.SiteHistory(name, ((day[0], until_s),))
        sites.append(entries_of(history, episodes, day, now_s, now_s))
    return msgspec.to_builtins(
        h.HistoryReport(HUB, HUB, _ago(1440) or "", _ago(0) or "", (*sites,))
    )
