"""DNS answers for a service that fails over to the datacenters `near` and `far`."""

import asyncio
from typing import Any

import pytest
from dnslib import RCODE

from proconsul.domain.catalog.nearest import Neighbor
from proconsul.domain.catalog.types import IndexedCheckServiceNodes
from proconsul.interfaces.dns import failover
from proconsul.util.errors import ProconsulError
from tests.unit.interfaces.dns.dns_fakes import DnsHarness, FakeAgent, instance


class Federated(FakeAgent):
    """Each datacenter has one instance with the given status, or is `silent` or `broken`."""

    def __init__(self, states: str) -> None:
        super().__init__()
        self.states = dict(zip(("dc1", "near", "far"), states.split(), strict=True))
        self.asked: list[str] = []

    def try_rpc(self, _method: Any, request: Any) -> Any:
        return self._instances(request) if request.datacenter == "dc1" else None

    async def rpc(self, _method: Any, request: Any) -> Any:
        self.asked.append(request.datacenter)
        if self.states[request.datacenter] == "silent":
            await asyncio.Event().wait()
        if self.states[request.datacenter] == "broken":
            raise ProconsulError("broken")
        return self._instances(request)

    def _instances(self, request: Any) -> IndexedCheckServiceNodes:
        others = [Neighbor("near", 1), Neighbor("far", 2)] if request.with_failover else []
        row = instance("n", "10.0.0.1", status=self.states[request.datacenter])
        return IndexedCheckServiceNodes(nodes=[row], failover=others)


def resolve(lookup: DnsHarness, name: str = "web.service.consul") -> str:
    response = lookup(name, "SRV")
    return str(response.a.rdata).split(".")[-3] if response.rr else RCODE[response.header.rcode]


@pytest.mark.parametrize(
    ("states", "result", "asked"),
    [
        ("warning passing passing", "dc1", ""),
        ("critical passing passing", "near", "near"),
        ("critical critical passing", "far", "near far"),
        ("critical silent passing", "far", "near far"),
        ("critical broken passing", "far", "near far"),
        ("critical critical critical", "NXDOMAIN", "near far"),
        ("critical broken critical", "SERVFAIL", "near far"),
    ],
)
def test_the_nearest_healthy_datacenter_answers(states: str, result: str, asked: str) -> None:
    agent = Federated(states)
    assert resolve(DnsHarness(agent)) == result
    assert agent.asked == asked.split()


def test_silence_everywhere_is_not_a_negative_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failover, "TIMEOUT_S", 0.01)
    assert resolve(DnsHarness(Federated("critical silent silent"))) == "SERVFAIL"


def test_only_passing_applies_to_every_datacenter() -> None:
    assert resolve(DnsHarness(Federated("warning warning passing"), only_passing=True)) == "far"


def test_a_name_with_a_datacenter_stays_there() -> None:
    lookup = DnsHarness(Federated("critical passing passing"))
    assert resolve(lookup, "web.service.dc1.consul") == "NXDOMAIN"


def test_remote_instances_are_not_cached_under_the_version_of_the_local_state() -> None:
    agent = Federated("critical passing passing")
    lookup = DnsHarness(agent)
    assert [resolve(lookup) for _ in range(3)] == ["near"] * 3
    agent.states["near"] = "critical"
    assert resolve(lookup) == "far"
