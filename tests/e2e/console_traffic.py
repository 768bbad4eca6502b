"""Real Envoys and a real Prometheus for the traffic screen, configured as in docs/monitoring."""

import itertools
import json
import re
from pathlib import Path
from typing import Any
from urllib.parse import quote

from proconsul.dev.mesh import Instance, Json, Mesh
from proconsul.dev.process import Process
from proconsul.dev.spec import Host
from proconsul.dev.waiting import WAIT_TIMEOUT_S, Missing, until
from tests.e2e.console_browser import Console
from tests.e2e.console_world import token_with
from tests.support import peers

GUIDE = (Path(__file__).parents[2] / "docs/monitoring/scrape-envoys.yml").read_text()
RULES = "\n".join(re.findall(r"(?m)^# +(\w+_prefix .*)$", GUIDE))
SCRAPING, _ = GUIDE.split("\n# 3. ")
PORT = 9090
_ROWS = """[...document.querySelectorAll("table[aria-label=Calls] tr[aria-rowindex]")]
  .map((row) => [...row.cells].map((cell) => cell.textContent))"""


def scraped_service(mesh: Mesh, host: Host, name: str, *upstreams: Json, **more: Any) -> Instance:
    """Starts a service whose sidecar serves metrics, as in step 1 of the guide."""
    port = mesh.port()
    config = {
        "envoy_prometheus_bind_addr": f"{host.lan}:{port}",
        "envoy_stats_flush_interval": "1s",
    }
    meta = {"envoy_metrics_port": str(port)}
    return mesh.service(host, name, *upstreams, proxy={"Config": config}, Meta=meta, **more)


def local_address(mesh: Mesh, host: Host, port: int = PORT) -> str:
    return f"{mesh.world.network.ports(host).envoy_admin[0]}:{port}"


def start_prometheus(mesh: Mesh, host: Host, upstream_port: int = 0, every: str = "1s") -> Process:
    """Follows step 2 of the guide, and with `upstream_port` step 3."""
    world = mesh.world
    text = GUIDE if upstream_port else SCRAPING
    token = token_with(mesh.primary, f"prometheus-{host.label}", RULES)
    mesh.token("prometheus")  # waits for the replication of both tokens
    for documented, actual in {
        "127.0.0.1:8500": "{}:{}".format(*world.network.ports(host).http),
        "127.0.0.1:9191": local_address(mesh, host, upstream_port),
        "PROMETHEUS_TOKEN": token,
        "15s": every,
    }.items():
        text = text.replace(documented, actual)
    directory = world.directory / host.label
    (directory / "prometheus.yml").write_text(text)
    command = [
        str(peers.prometheus()),
        f"--config.file={directory / 'prometheus.yml'}",
        f"--storage.tsdb.path={directory / 'tsdb'}",
        "--web.enable-admin-api",
        f"--web.listen-address={local_address(mesh, host)}",
    ]
    return world.run(host, "prometheus", command)


def connect_console(mesh: Mesh, host: Host) -> None:
    """Points the console at Prometheus as in the guide, on a running agent."""
    path = mesh.world.directory / host.label / "agent.json"
    proxy = {"base_url": f"http://{local_address(mesh, host)}"}
    settings = {"ui_config": {"metrics_provider": "prometheus", "metrics_proxy": proxy}}
    path.write_text(json.dumps(json.loads(path.read_text()) | settings))
    mesh.world.api(host, WAIT_TIMEOUT_S).put("/v1/agent/reload")


def forget_samples(mesh: Mesh, host: Host) -> None:
    """Deletes what Prometheus has scraped so far."""
    target = "/api/v1/admin/tsdb/delete_series?match[]=" + quote('{job="envoy"}')
    assert mesh.client(host, PORT).request("POST", target)[0] == 204


def await_scrape(mesh: Mesh, host: Host, query: str) -> None:
    """Waits until the query has a result."""

    def attempt() -> None:
        if not mesh.client(host, PORT).get("/api/v1/query", query=query)["data"]["result"]:
            raise Missing("no result")

    until(attempt, f"Prometheus has {query}", WAIT_TIMEOUT_S, 0.3)


def shows_call(
    console: Console, source: str, target: str, **cells: str | tuple[float, float]
) -> None:
    """Waits for a row of the table. A cell has this text, or begins with a number in this range."""
    pauses_ms = itertools.count(500, 500)  # a refresh cancels the reads of a slow machine

    def attempt() -> None:
        head, *rows = console.page.evaluate(_ROWS) or [[]]
        found = [dict(zip(head, row, strict=True)) for row in rows if row[:2] == [source, target]]
        if not (found and all(_fits(found[0].get(name, ""), cells[name]) for name in cells)):
            console.page.evaluate("import('./lib/live.js').then((live) => live.refresh())")
            console.page.wait_for_timeout(next(pauses_ms))
            raise Missing(str(found or rows))

    until(attempt, f"{source} calls {target} with {cells}", WAIT_TIMEOUT_S, 0.5)


def _fits(text: str, expected: str | tuple[float, float]) -> bool:
    if isinstance(expected, str):
        return text == expected
    number = re.match(r"[\d.]+", text.replace(",", ""))
    return number is not None and expected[0] <= float(number[0]) <= expected[1]
