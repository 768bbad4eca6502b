"""A sample of `test_exchanges_in_full.py`, with a control of the comparison."""

from collections.abc import Iterator

import pytest

from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import Worlds
from tests.e2e.exchanges.cases import SHORT, Exchange, covering_array
from tests.e2e.exchanges.comparison import SERVICES, compare, prepare
from tests.e2e.exchanges.topology import EDGE, Topology, running_topology

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(600), pytest.mark.ci]

PATHS = ("gateways", EDGE)
NAMES = ("http", "grpc", "tcp", "http-filtered")
KNOWN_FAULTS = [
    Exchange("gateways", "HTTP/1.0", "GET", size="20 MB", reader="pausing"),
    Exchange(EDGE, method="GET", size="20 MB", reader="pausing", ending="caller announces"),
    Exchange(EDGE, "gRPC", headers="underscores"),
    Exchange(EDGE, target="escaped slashes"),
    Exchange(EDGE, method="GET", size="1 MB", filters="whole bodies"),
]


@pytest.fixture(scope="module")
def topology(worlds: Worlds) -> Iterator[Topology]:
    with running_topology(worlds, [row for row in SERVICES if row.name in NAMES], PATHS) as running:
        prepare(running)
        yield running


def test_exchanges_equal_direct_ones(topology: Topology) -> None:
    quick = {**SHORT, "path": PATHS, "size": SHORT["size"][:3], "reader": ("fast",)}
    cases = KNOWN_FAULTS + [case for case in covering_array(quick, 1) if case.service in NAMES]
    differences = compare(topology, cases)
    assert not differences, "\n".join((f"{len(differences)} of {len(cases)} differ:", *differences))


def test_the_comparison_notices_an_explicit_normalisation(topology: Topology) -> None:
    case = Exchange("gateways", target="dots")
    topology.mesh.configure("mesh", "", HTTP={"Incoming": {"RequestNormalization": {}}})
    try:
        until(lambda: ":path ['/a/d']" in "".join(compare(topology, [case])), accept=equals(True))
    finally:
        topology.mesh.configure("mesh", "")
        until(lambda: compare(topology, [case]), accept=equals([]))
