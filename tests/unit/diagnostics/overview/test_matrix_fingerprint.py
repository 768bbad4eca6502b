"""The fingerprint of the matrix, whose change ends blocking queries."""

from proconsul.diagnostics.overview.findings import Freshness
from proconsul.diagnostics.overview.matrix import Observation, compose
from proconsul.domain.operator.types import RaftServer
from proconsul.federation.status.probed_route import ProbedRoute
from proconsul.federation.status.reports import (
    ProbeReport,
    ReplicaProgress,
)
from tests.support.probe_report_support import summary


def _fingerprint(
    address: str = "10.0.0.1:8300", lag_rows: int = 0, *, has_peers: bool | None = None
) -> int:
    replica = ReplicaProgress("intentions", running=True, lag_rows=lag_rows)
    probes = () if has_peers is None else (ProbedRoute(datacenter="dc2", has_peers=has_peers),)
    report = ProbeReport(**summary(*probes), gateways={}, replicas=(replica,))
    peers = [RaftServer(node="s1", address=address)]
    return compose("dc2", {"dc2": Observation(Freshness.LIVE, None, report, peers)}, 0).fingerprint


def test_the_address_of_a_server_changes_the_fingerprint() -> None:
    assert _fingerprint() == _fingerprint() != _fingerprint(address="10.0.0.2:8300")


def test_the_first_peering_changes_the_fingerprint() -> None:
    assert _fingerprint(has_peers=False) != _fingerprint(has_peers=True)


def test_replication_lag_changes_the_fingerprint() -> None:
    assert _fingerprint() != _fingerprint(lag_rows=3)
