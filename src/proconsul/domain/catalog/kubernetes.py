"""How a datacenter that HashiCorp's Helm chart has installed shows in the state of a federation.

If the highest pod is evicted and never scheduled again, the status takes that for a smaller StatefulSet.
After a restore, it reports pods that have left as missing until they are revoked.

See docs/design/envoy.md.
"""

import re
from collections.abc import Iterable, Set

from proconsul.domain.catalog.types import NodeService
from proconsul.domain.system_metadata import Record
from proconsul.util.quoting import shell_word

CLUSTER = "kubernetes"
"""The key of the cluster's token in an enrolment, and the name of its additional policy."""
ANY_NODE = "*"
"""The node in the row of a cluster's token. That token has no machine, and is revoked with any server."""
NAMESPACE_TAG = "k8s"
"""The Serf tag of a server in a pod. It only chooses the wording of remedies, so it is not verified."""
HOST_TAG = "host_ip"
"""The Serf tag, and the key in the service `consul`, with the address of the node of a server's pod."""
DEPARTED_MACHINES = Record("departed-pod", bool)
"""The listed machines that left gracefully and have not returned, by name. They need not be pods."""
SERVERS = 3
"""The usual number of servers, and the smallest that tolerates a failure."""
_NAMESPACE = "[a-z0-9][a-z0-9-]{0,62}"
_COMPONENT_METHOD = "-k8s-component-auth-method-"


def cluster_of(auth_method: str) -> str:
    """Returns the secondary whose gateways and injector log in at the primary by this method, or ""."""
    return auth_method.partition(_COMPONENT_METHOD)[2]


def namespace_of_server(retry_join: Iterable[str]) -> str:
    """Returns the namespace of the headless service that the chart's servers join, or ""."""
    matches = (re.fullmatch(rf".*-server\.({_NAMESPACE})\.svc:\d+", entry) for entry in retry_join)
    return next((match[1] for match in matches if match), "")


def is_namespace(name: str) -> bool:
    return re.fullmatch(_NAMESPACE, name) is not None


def is_chart_node(node: str) -> bool:
    """Returns True for the names that consul-k8s gives its servers and the nodes of its pods."""
    return re.search(r"-(virtual|server-\d+)\Z", node) is not None


def ordinal_of(node: str) -> int:
    """Returns the position of a server in its StatefulSet, or -1 for any other name."""
    match = re.search(r"-server-([0-9]{1,9})\Z", node)
    return int(match[1]) if match else -1


def scaled_away(nodes: Set[str], departed: Set[str], bootstrap_expect: int) -> set[str]:
    """Returns the `departed` pods among a datacenter's `nodes` that a smaller StatefulSet explains.

    Kubernetes removes the highest ordinals. Fewer than three servers count as intended only if
    `bootstrap_expect`, which is the chart's `server.replicas`, says so.
    """
    replicas = max(map(ordinal_of, nodes - departed), default=-1) + 1
    replicas = max(replicas, min(SERVERS, bootstrap_expect))
    return {node for node in departed if ordinal_of(node) >= replicas}


def namespace_of(service: NodeService) -> str:
    """Returns the namespace of an instance that is a pod, or ""."""
    meta = service.meta or {}
    return meta.get("k8s-namespace", "") if "pod-name" in meta else ""


def kubectl(verb: str, service: NodeService) -> str:
    """Returns a command about the pod of an instance. A name from a registration never becomes a flag."""
    pod = (service.meta or {}).get("pod-name", "")
    return f"kubectl {verb} -n {shell_word(namespace_of(service))} {shell_word('pod/' + pod)}"
