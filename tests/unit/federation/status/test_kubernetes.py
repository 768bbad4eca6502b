"""The remedies for a datacenter whose servers or gateways are pods."""

import re

import pytest

from proconsul.domain.catalog.kubernetes import scaled_away
from proconsul.domain.catalog.types import CheckServiceNode, Node, NodeService
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.federation.remedies import Action, Machines, Step, remedy_text
from proconsul.domain.federation.states import FederationState
from proconsul.federation.status.kubernetes import Clusters

CLUSTERS = Clusters({"dc2": "mesh"}, frozenset({"dc2"}))


def adapted(clusters: Clusters, step: Step) -> str:
    (row,) = clusters.adapt([FindingRow().with_steps((step,))])
    assert row.remedy == remedy_text(row.steps)
    return row.remedy


@pytest.mark.parametrize("action", sorted(set(Action) - {Action.SET_PROXY_TOKEN}))
def test_no_step_for_pods_mentions_the_tools_of_machines(action: Action) -> None:
    """Only an agent reports on the tokens of its own proxies, and pods have none."""
    for nodes in (), ("consul-server-0",), ("k1-virtual",):
        text = adapted(CLUSTERS, Step(action, "dc2", nodes, ("a", "b")))
        assert not re.search("system|timedatectl|proconsul setup|/etc/|runbooks", text)
    for step in Step(action, "dc1", (), ("a", "b")), Step(action, "dc2", ("vm",), ("a", "b")):
        assert adapted(CLUSTERS, step) == step.what


def test_gateways_in_pods_do_not_make_pods_of_the_servers() -> None:
    pod = CheckServiceNode(
        Node(), NodeService(meta={"pod-name": "gateway-1", "k8s-namespace": "mesh"})
    )
    clusters = Clusters.of([FederationState(datacenter="dc2", mesh_gateways=[pod])], ())
    assert "-n mesh" in adapted(
        clusters, Step(Action.RESTART_GATEWAY, "dc2", machines=Machines.THE_GATEWAY)
    )
    assert "systemctl" in adapted(clusters, Step(Action.RESTART_AGENT, "dc2"))


@pytest.mark.parametrize(
    ("departed", "expect", "excused"),
    [("34", 5, "34"), ("3", 5, ""), ("14", 3, "4"), ("234", 5, "34"), ("1234", 1, "1234")],
)
def test_only_the_highest_pods_count_as_scaled_away(
    departed: str, expect: int, excused: str
) -> None:
    def pods(ordinals: str) -> set[str]:
        return {f"consul-server-{ordinal}" for ordinal in ordinals}

    assert scaled_away(pods("01234") | {"gw"}, pods(departed), expect) == pods(excused)
