"""`ECDHCurves` of the entry `mesh`. `test_edge_options.py` makes real handshakes."""

from typing import Any

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.domain.catalog.types import NodeService
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.mesh.envoy import tls
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.options import ProxyOptions, apply_options
from proconsul.mesh.envoy.resources import CLUSTER, LISTENER, ResourceSet, XdsResource
from tests.support.simulation.envoy_rules import settings

HYBRID = "X25519MLKEM768"


def mesh(incoming: str, outgoing: str, **versions: str) -> Any:
    sides = {"Incoming": incoming, "outgoing": outgoing}
    options = {side: {"ecdh_curves": text.split(), **versions} for side, text in sides.items()}
    return from_map({"Kind": "mesh", "TLS": options})


def curves(entry: Any, envoy: tuple[int, ...] = (1, 40), *, awaits: bool = False) -> list[str]:
    """Returns the curves of a proxy's listener and of its cluster, unless they are left out."""
    accepting = tls.accepting("db", "tcp", callers=tls.validation(()))
    calling = tls.calling("db", "sni", (), (), awaits_application=awaits)
    listener = Listener(name="in", filter_chains=[{"transport_socket": accepting}])
    cluster = Cluster(name="out", transport_socket=calling)
    given = ResourceSet.of([XdsResource.of("in", listener), XdsResource.of("out", cluster)])
    built = apply_options(given, ProxyOptions.of(NodeService(), entry, envoy), Assembly())
    owners: list[Any] = [
        *(
            Listener.FromString(row.body).filter_chains[0]
            for row in built.of_type(LISTENER).values()
        ),
        *(Cluster.FromString(row.body) for row in built.of_type(CLUSTER).values()),
    ]
    contexts = (settings(owner.transport_socket).common_tls_context for owner in owners)
    return [" ".join(context.tls_params.ecdh_curves) for context in contexts]


def test_a_direction_has_only_its_curves_and_the_other_follows() -> None:
    assert curves(mesh("P-384", "P-521 P-384")) == ["P-384", "P-521 P-384"]
    assert curves(mesh("P-384", "")) == ["P-384", "P-384 X25519 P-256"]
    assert curves(mesh("", "P-256")) == ["P-256 X25519", "P-256"]


@pytest.mark.parametrize(
    ("wanted", "offered"),
    [
        ("", "P-256 X25519"),
        ("P-384", "P-384"),
        ("P-256 P-384", "P-384 P-256"),
        (f"{HYBRID} X25519", f"{HYBRID} X25519"),
    ],
)
def test_a_caller_that_awaits_the_application_offers_no_further_curve(
    wanted: str, offered: str
) -> None:
    assert curves(mesh(wanted, wanted), awaits=True)[1] == offered


def test_an_older_envoy_gets_no_curve_for_which_it_would_keep_its_old_rules() -> None:
    assert curves(mesh(f"{HYBRID} X25519", f"{HYBRID} X25519"), (1, 33)) == ["X25519", "X25519"]
    assert curves(mesh(HYBRID, HYBRID), (1, 33)) == []


@pytest.mark.parametrize(
    ("entry", "error"),
    [
        (mesh("P-224", ""), "unknown curve"),
        (mesh("P-384", "P-256"), "in common"),
        (mesh("P-256", "", TLSMinVersion="TLSv1_1"), "needs a TLSMinVersion"),
        (mesh("X25519", "X25519", TLSMaxVersion="TLSv1_2"), "add P-256"),
    ],
)
def test_curves_with_which_no_call_could_work_are_refused(entry: Any, error: str) -> None:
    assert error in next(entry.problems())
