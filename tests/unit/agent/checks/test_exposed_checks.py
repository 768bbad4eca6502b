"""Which checks go through a sidecar, and at which of its ports."""

import time
from typing import Any
from unittest import mock

import pytest

from proconsul.agent.checks.exposed import SWITCH_S, ExposedChecks
from proconsul.agent.checks.probes import CheckSpec, Probes
from proconsul.agent.local_state import LocalState
from proconsul.domain.catalog.definitions import CheckType
from proconsul.domain.catalog.types import (
    CONNECT_PROXY,
    ConnectProxyConfig,
    ExposeConfig,
    HealthCheck,
    NodeService,
)


class Node:
    """It has the service `web` with a sidecar, and the ports 1 to 3, of which the sidecar uses 2."""

    def __init__(self, destination: str = "web") -> None:
        self.state = LocalState("n", 0)
        self.specs: dict[str, CheckSpec] = {}
        self.exposed = ExposedChecks(self.state, self.specs.get, (1, 3))
        proxy = ConnectProxyConfig(destination, "web", expose=ExposeConfig(checks=True))
        self.sidecar = NodeService(
            kind=CONNECT_PROXY, id="p", address="fd00::1", port=2, proxy=proxy
        )
        self.state.add_service(self.sidecar)
        self.state.add_service(NodeService(id="web", service="web"))

    def check(self, name: str, **how: Any) -> CheckType:
        self.state.add_check(HealthCheck(check_id=name, service_id="web"), now=0)
        self.specs[name] = CheckSpec(name, CheckType(**how))
        return self.exposed.routed(self.specs[name]).how


def test_checks_keep_their_ports_and_run_directly_until_one_is_free(
    caplog: pytest.LogCaptureFixture,
) -> None:
    node = Node()
    urls = [node.check(name, http=f"http://me@web/{name}").http for name in "abc"]
    assert urls == ["http://me@[fd00::1]:1/a", "http://me@[fd00::1]:3/b", "http://me@web/c"]
    assert "ports.expose_max_port" in caplog.text
    node.state.remove_check("a")
    paths = node.exposed.paths(node.sidecar)
    assert {path.path: path.listener_port for path in paths} == {"/b": 3, "/c": 1}
    assert all(path.parsed_from_check and path.local_path_port == 80 for path in paths)


@pytest.mark.parametrize(
    "how",
    [{"http": "https://web"}, {"grpc": "web:1", "grpc_use_tls": True}, {"http": "http://web:x"}],
)
def test_checks_that_a_sidecar_cannot_serve_run_directly(how: dict[str, Any]) -> None:
    assert Node().check("a", **how) == CheckType(**how)


def test_the_proxy_of_another_service_cannot_take_over_checks() -> None:
    assert Node(destination="other").check("a", http="http://web").http == "http://web"


def test_checks_keep_their_ports_after_a_restart_in_any_order() -> None:
    node = Node()
    node.exposed.resume({"a": 1, "b": 3})
    for name in "cba":
        node.check(name, http="http://web")
    assert node.exposed.ports() == {"a": 1, "b": 3}


@pytest.mark.parametrize(
    ("before", "age_s", "after"),
    [("passing", 0, "passing"), ("passing", SWITCH_S, "critical"), ("critical", 0, "critical")],
)
async def test_a_passing_check_may_run_directly_until_envoy_has_had_time_to_listen(
    before: str, age_s: float, after: str
) -> None:
    def only_direct(spec: CheckSpec) -> tuple[str, str]:
        return "passing" if spec.how.http == "http://web" else "critical", ""

    node = Node()
    with mock.patch("time.monotonic", return_value=time.monotonic() - age_s):
        node.check("a", http="http://web")
    node.state.update_check("a", before, "", now=0)
    probes = Probes(routed=node.exposed.routed, is_switching=node.exposed.is_switching)
    with mock.patch.object(probes, "_http", side_effect=only_direct):
        assert await probes.probe(node.specs["a"]) == (after, "")
