"""What a drain counts, when it is complete, and what the hooks of units change."""

import os
import socket
from collections.abc import Callable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from proconsul.cli.main import main
from proconsul.client import models
from proconsul.host.drain import hooks, maintenance, waiting
from proconsul.host.drain.envoy import Load, parse_load
from proconsul.host.drain.instance import ProxiedInstance, find_proxy
from proconsul.mesh.envoy.clusters import POOLED_S_MAX
from proconsul.mesh.envoy_process import admin
from proconsul.runtime import portable
from proconsul.util.command_errors import CommandError
from tests.unit.cli.cli_support import Agent, fake_agent

PROXY = "api-sidecar-proxy"


class Clock:
    now = 0.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    for module in (maintenance, hooks, waiting):
        monkeypatch.setattr(module, "time", clock)
    return clock


def registered(service_id: str, name: str, port: int = 0) -> dict[str, Any]:
    proxy = {
        "ID": f"{service_id}-sidecar-proxy",
        "Service": f"{name}-sidecar-proxy",
        "Kind": "connect-proxy",
        "Port": port,
        "Proxy": {"DestinationServiceID": service_id, "DestinationServiceName": name},
    }
    return {service_id: {"ID": service_id, "Service": name}, str(proxy["ID"]): proxy}


def proxy_id(services: dict[str, Any], name: str) -> str:
    typed = {key: models.AgentService.from_raw(raw) for key, raw in services.items()}
    return find_proxy(typed, name).id


def listed(node: str, status: str = "passing") -> dict[str, Any]:
    checks = [{"CheckID": "check", "Status": status}]
    return {"Node": {"Node": node}, "Service": {"ID": PROXY}, "Checks": checks}


def check(kind: str, status: str) -> dict[str, str]:
    return {"Node": "here", "ServiceID": PROXY, "Type": kind, "Status": status, "Notes": ""}


@pytest.fixture
def agent(monkeypatch: pytest.MonkeyPatch) -> Iterator[Agent]:
    """It also responds as the Envoy of `api`, which has a second instance."""
    # If this module were imported later, its help would keep the patched address.
    import_module("proconsul.cli.machine.drain")
    monkeypatch.delenv("MAINPID", raising=False)
    with fake_agent(monkeypatch) as agent:
        monkeypatch.setattr(maintenance, "USUAL_ADMIN", os.environ["CONSUL_HTTP_ADDR"])
        agent.responses = {
            "/v1/agent/services": (200, registered("api", "api", agent.server.server_port)),
            "/v1/agent/checks": (200, {"own": check("tcp", "passing")}),
            "/v1/health/connect/api": (200, [listed("here"), listed("there")]),
            f"/v1/health/service/{PROXY}": (200, [listed("here", "critical")]),
            "/v1/discovery-chain/api": (200, {"Chain": {"Nodes": {}}}),
            "/server_info": (200, {"node": {"id": PROXY}}),
            "/stats": (200, "cluster.local_app.upstream_rq_total: 1"),
        }
        yield agent


def changes(agent: Agent) -> list[str]:
    return [path.partition("?")[0] for method, path, _, _ in agent.requests if method != "GET"]


@pytest.mark.parametrize(
    ("statistic", "load"),
    [
        ("cluster.dc2.internal.1.consul.upstream_rq_active", Load(calls=1)),
        ("cluster.server.default.dc1.internal.1.consul.upstream_rq_active", Load(calls=1)),
        ("cluster.db.default.default.acme.external.1.consul.upstream_rq_total", Load(begun=1)),
        ("connection_limit.transit~dc2.internal.1.consul.active_connections", Load(calls=1)),
        ("cluster.s1.server.dc1.consul.upstream_rq_active", Load(of_servers=1)),
        ("cluster.server.dc2.consul.upstream_rq_total", Load()),
        ("cluster.server.dc1.peering.1.consul.upstream_rq_active", Load()),
        ("cluster.transit~dc2.internal.1.consul.upstream_rq_active", Load()),
        ("cluster.local_agent.upstream_rq_active", Load()),
        ("http.mesh_gateway_checks.downstream_rq_total", Load()),
        ("http.envoy_ready.downstream_rq_total", Load()),
    ],
)
def test_a_gateway_counts_calls_but_no_checks_and_a_sidecar_no_outgoing_calls(
    statistic: str, load: Load
) -> None:
    assert parse_load(f"{statistic}: 1", is_sidecar=False) == load
    if statistic.startswith("cluster."):
        assert not parse_load(f"{statistic}: 1", is_sidecar=True).calls


@pytest.mark.parametrize(
    ("load_at", "done_s"),
    [
        pytest.param(lambda _: Load(), 3, id="idle"),
        pytest.param(lambda now: Load(calls=now < 20), 20, id="slow request"),
        pytest.param(lambda now: Load(begun=min(now // 2, 5)), 13, id="late callers"),
        pytest.param(lambda now: Load(begun=now >= 5, pooled=now < 5), 8, id="sparse caller"),
        pytest.param(lambda _: Load(pooled=1), POOLED_S_MAX + 2, id="pool that is never renewed"),
        pytest.param(lambda _: Load(of_servers=1), 12, id="server that never moves"),
    ],
)
def test_a_drain_ends_after_the_last_call(
    clock: Clock, load_at: Callable[[float], Load], done_s: float
) -> None:
    waiting.wait_until_idle(lambda: load_at(clock.now), 30)
    assert clock.now == done_s


def test_a_timeout_says_whether_calls_stay_or_arrive(clock: Clock) -> None:
    with pytest.raises(CommandError, match=r"still open \(2\)"):
        waiting.wait_until_idle(lambda: Load(calls=2), 30)
    with pytest.raises(CommandError, match="still arrive"):
        waiting.wait_until_idle(lambda: Load(begun=int(clock.now)), 60)


def test_an_id_wins_over_a_name_and_an_ambiguous_name_is_refused() -> None:
    assert proxy_id(registered("v2", "api") | registered("api", "api"), "api") == PROXY
    with pytest.raises(CommandError, match="name one of v1, v2"):
        proxy_id(registered("v1", "api") | registered("v2", "api"), "api")


def test_a_proxy_cannot_pose_as_that_of_another_service() -> None:
    services = registered("api", "api") | {
        "evil": registered("api", "evil")[PROXY] | {"ID": "evil"}
    }
    assert proxy_id(services, "api") == PROXY
    with pytest.raises(CommandError):
        proxy_id(services, "evil")


def test_an_id_that_is_the_name_of_another_service_is_ambiguous() -> None:
    with pytest.raises(CommandError, match="several instances"):
        proxy_id(registered("api", "evil") | registered("api-v2", "api"), "api")


def test_the_only_instance_is_neither_drained_nor_delayed(agent: Agent, clock: Clock) -> None:
    agent.responses["/v1/health/connect/api"] = (200, [listed("here"), listed("there", "critical")])
    assert main(["services", "drain", "api"]) == 1
    assert main(["services", "drain", "-hook", "api"]) == 0
    assert (changes(agent), clock.now) == ([], 0)
    assert main(["services", "drain", "-force", "api"]) == 0


@pytest.mark.parametrize("options", [[], ["-hook"]])
def test_the_envoy_of_another_proxy_is_left_alone(agent: Agent, options: list[str]) -> None:
    agent.responses["/server_info"] = (200, {"node": {"id": "other"}})
    assert main(["services", "drain", *options, "api"]) == 1
    assert not changes(agent)


@pytest.mark.parametrize(
    ("options", "status", "undo"), [([], 1, "enable=false"), (["-hook"], 0, "check/deregister")]
)
def test_a_drain_gives_up_if_the_other_instance_is_drained_concurrently(
    agent: Agent, monkeypatch: pytest.MonkeyPatch, options: list[str], status: int, undo: str
) -> None:
    monkeypatch.setattr(ProxiedInstance, "has_replacement", lambda _: not changes(agent))
    assert main(["services", "drain", *options, "api"]) == status
    assert undo in [path for method, path, _, _ in agent.requests if method != "GET"][-1]


def test_undrain_waits_until_the_applications_check_has_run_again(
    agent: Agent, clock: Clock
) -> None:
    stale = check("http", "passing") | {"ServiceID": "api", "Interval": "8s"}
    agent.responses["/v1/agent/checks"] = (200, {"stale": stale})
    agent.responses[f"/v1/health/service/{PROXY}"] = (200, [listed("here")])
    assert main(["services", "undrain", "api"]) == 0
    assert clock.now > 8 + waiting.QUIET_S


def test_a_drain_that_the_catalog_lacks_fails(agent: Agent) -> None:
    agent.responses[f"/v1/health/service/{PROXY}"] = (200, [listed("here")])
    assert main(["services", "drain", "-timeout", "4s", "api"]) == 1


def test_without_servers_a_stopping_proxy_refuses_new_connections(agent: Agent) -> None:
    agent.responses["/v1/health/connect/api"] = (500, "No known Consul servers")
    assert main(["services", "drain", "-hook", "api"]) == 0
    assert changes(agent) == ["/healthcheck/fail", "/drain_listeners"]


def test_the_stop_of_a_removed_instance_does_not_drain_its_successor(agent: Agent) -> None:
    agent.responses["/v1/agent/services"] = (200, registered("api-v2", "api"))
    assert main(["services", "drain", "-hook", "api"]) == 0
    assert changes(agent) == ["/healthcheck/fail", "/drain_listeners"]


def test_a_start_ends_the_drain_of_the_stop_but_no_maintenance(agent: Agent) -> None:
    checks = {f"_stopping:{PROXY}": check("ttl", "critical"), "m": check("maintenance", "critical")}
    agent.responses["/v1/agent/checks"] = (200, checks)
    assert main(["services", "undrain", "-hook", "api"]) == 0
    assert changes(agent) == [f"/v1/agent/check/deregister/_stopping:{PROXY}"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory away")
def test_a_link_to_the_admin_socket_of_another_user_is_refused(tmp_path: Path) -> None:
    (own := tmp_path / "own").mkdir()
    os.chown(own, 65534, 65534)
    (own / "admin").symlink_to(tmp_path / "other")
    other = portable.shorten_socket_path(str(tmp_path / "other"))
    with socket.create_server(other, family=socket.AF_UNIX), pytest.raises(PermissionError):
        admin.request(f"unix://{own}/admin", "POST", "/healthcheck/fail", 5)


def test_the_calls_to_all_ports_of_a_device_count() -> None:
    lines = (f"cluster.{name}.upstream_rq_active: 1" for name in ("local_app", "local_app~further"))
    assert parse_load("\n".join(lines), is_sidecar=True).calls == 2
