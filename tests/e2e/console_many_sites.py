"""Shows the console a large federation without agents.

The matrix comes from the real collector and `LiveMatrix`, on the network model of `ManySites`. Services,
machines and the history are invented to match it.
"""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.parse import urlsplit

import msgspec
from playwright.sync_api import Page, Route

from proconsul.diagnostics.overview.live_matrix import LiveMatrix
from proconsul.diagnostics.overview.matrix import Matrix
from proconsul.interfaces.console.files import PAGE
from proconsul.runtime.scope import TaskScope
from proconsul.util.clock import rfc3339
from tests.support.many_sites import HUB, ManySites, modelled_probes
from tests.support.probe_report_support import wall
from tests.support.virtual_time import VirtualTimeLoop

URL = "http://127.0.0.1"


def troubled(total: int) -> ManySites:
    """Returns two relays and their spokes. Four of these fail, and half of the ships are away."""
    sites = ManySites(total, (HUB, "paris"))
    sites.off = {"shop-047", "depot-083", *sorted(sites.ships)[::2]}
    sites.closed = {"kiosk-062"}
    sites.expired = {"shop-015"}
    return sites


def responses_about(sites: ManySites) -> dict[str, Any]:
    """Returns the responses by their paths below `/v1/`."""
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
        "internal/federation/services": _services(views),
        "internal/federation/history": _history(views),
        "operator/machines": {"Managed": True, "Complete": True, "Machines": machines},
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


def _services(views: dict[str, str]) -> dict[str, Any]:
    prefixes = {"consul": "", "navigation": "ship", "orders": HUB, "stock": "depot", "till": "shop"}
    rows = []
    for service, prefix in prefixes.items():
        places = [name for name in views if name.startswith(prefix)]
        live = {name: [1, 0, 0] for name in places if views[name] == "live"}
        unknown = [name for name in places if name not in live]
        common = {"Kind": "", "InMesh": bool(prefix), "Tags": [], "Drained": {}}
        rows.append({"Name": service, "Instances": live, "Unknown": unknown, **common})
    contacts = [
        {"Name": name, "Status": view.replace("live", "ok")} for name, view in views.items()
    ]
    return {"Datacenters": contacts, "Services": rows}


def _machine(name: str, view: str) -> dict[str, Any]:
    contact = {"Status": "connected", "Address": "10.0.0.1", "Version": "0.1.0"}
    if view != "live":
        contact = {"Status": f"datacenter-{view}", "LastSeen": _ago(20)}
    row = {"Datacenter": name, "Node": "s1", "Roles": ["server"], "State": "active"}
    return {**row, "Contact": contact}


def _history(views: dict[str, str]) -> dict[str, Any]:
    events = []
    for name, view in views.items():
        events += [(_ago(60), HUB, "link", name, "works", "")] if name != HUB else []
        if view == "live":
            events.append((_ago(60), name, "leader", "", "works", "s1"))
        else:
            events.append((_ago(20), HUB, "link", name, view.replace("unreachable", "fails"), ""))
    keys = "Time", "Datacenter", "Kind", "Subject", "State", "Detail"
    return {
        "Now": _ago(0),
        "Datacenters": [
            {"Name": n, "View": view, "LastSeen": _ago(20)} for n, view in views.items()
        ],
        "Events": [dict(zip(keys, event, strict=True)) for event in sorted(events)],
    }
