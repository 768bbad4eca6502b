"""How a datacenter that HashiCorp's Helm chart has installed shows in the state of a federation (ADR 43)."""

from __future__ import annotations

CLUSTER = "kubernetes"
"""The key of the cluster's token in an enrolment, and the name of its additional policy."""
ANY_NODE = "*"
"""The node in the row of a cluster's token, which belongs to no machine and ends with its datacenter."""
_COMPONENT_METHOD = "-k8s-component-auth-method-"


def cluster_of(auth_method: str) -> str:
    """Returns the secondary whose gateways and injector log in at the primary by this method, or ""."""
    return auth_method.partition(_COMPONENT_METHOD)[2]
