"""Turns the remedies of a report into those for pods, where they concern a Kubernetes cluster.

The faults are the same everywhere, so the diagnosis knows nothing of this. It also works for the findings of
other servers, and while a cluster is unreachable.
"""

from collections.abc import Iterable, Iterator, Mapping
from copy import replace
from typing import Any, NamedTuple, cast

from msgspec import Struct, structs
from msgspec.structs import asdict

from proconsul.domain.catalog import kubernetes as k8s
from proconsul.domain.federation.remedies import (
    SECRET_FILE,
    WAN_ADDRESS,
    Action,
    Machines,
    Step,
    remedy_text,
)
from proconsul.domain.federation.states import FederationState
from proconsul.gossip.core.serf import Member


class Clusters(NamedTuple):
    """The datacenters that the Helm chart has installed."""

    namespaces: Mapping[str, str]
    with_servers: frozenset[str]
    """The others have only gateways in pods, and their servers on machines."""

    @classmethod
    def of(cls, states: Iterable[FederationState], members: Iterable[Member]) -> Clusters:
        """`members` are those of the WAN pool. Consul's servers have no tag, but their gateways are pods."""
        servers = [(row.tags.get("dc", ""), row) for row in members]
        pairs = [(name, row.tags.get(k8s.NAMESPACE_TAG, "")) for name, row in servers]
        for state in states:
            pairs += (
                (state.datacenter, k8s.namespace_of(row.service))
                for row in state.mesh_gateways or ()
            )
        return cls(
            {name: namespace for name, namespace in pairs if k8s.is_namespace(namespace)},
            frozenset(
                name for name, row in servers if k8s.is_chart_node(row.name.rpartition(".")[0])
            ),
        )

    def adapt[T](self, report: T) -> T:
        """Returns a report, or any part of one, with new `steps` and `remedy` wherever it has both."""
        if not self.namespaces:
            return report
        if type(report) in (list, tuple):
            return cast(
                "T", cast("Any", type(report))(map(self.adapt, cast("Iterable[Any]", report)))
            )
        if not isinstance(report, Struct):
            return report
        fields = {name: self.adapt(value) for name, value in asdict(report).items()}
        before = fields.get("steps", ())
        if (steps := tuple(new for step in before for new in self._for_pods(step))) != before:
            steps = tuple(dict.fromkeys(steps))
            fields |= {"steps": steps, "remedy": remedy_text(steps)}
        return structs.replace(report, **fields)

    def _for_pods(self, step: Step) -> Iterator[Step]:
        is_placed = (
            step.nodes
            or step.machines == Machines.THE_GATEWAY
            or step.datacenter in self.with_servers
        )
        namespace = self.namespaces.get(step.datacenter)
        if not (namespace and is_placed and all(map(k8s.is_chart_node, step.nodes))):
            yield step
        elif step.action == Action.RUN_GATEWAY:  # the chart chooses the flags
            pods = replace(step, namespace=namespace, nodes=(), argv=())
            if SECRET_FILE in step.argv:
                yield replace(pods, action=Action.SET_GATEWAY_TOKEN)
            elif step.nodes and WAN_ADDRESS in step.argv:
                yield replace(pods, action=Action.SET_GATEWAY_FLAG)
            yield replace(pods, action=Action.RESTART_GATEWAY if step.nodes else Action.ADD_GATEWAY)
        else:
            yield replace(step, namespace=namespace)
