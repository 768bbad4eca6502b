"""Names of nodes in the WAN pool.

A member of the WAN pool is called `<node>.<datacenter>`. We split at the last dot, so that node names may
contain dots. Consul 1.8.7 requires exactly one dot (docs/reference/divergence.md).
"""

from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError

ANY_NODE = "*"
"""The node part of the placeholder `*.<datacenter>`, which means any server of that datacenter."""

PLACEHOLDER_ADDRESS = ("192.0.2.2", 8302)
"""A placeholder from TEST-NET-1 (RFC 5737) that means "through a gateway". It is never dialled."""


class NodeNameError(ProconsulError):
    """The name of a WAN node contains no datacenter."""


def split_wan_name(name: str) -> tuple[str, str]:
    """Splits `"s1.dc2"` into `("s1", "dc2")`. Raises `NodeNameError`."""
    node, dot, datacenter = name.rpartition(".")
    if not dot or not node or not datacenter:
        raise NodeNameError(f"node name does not encode a datacenter: {name!r}")
    return node, datacenter


def wan_join_address(datacenter: str) -> str:
    """Returns a placeholder address for joining a datacenter. The WAN transport sends it to a gateway."""
    return f"{ANY_NODE}.{datacenter}/{host_port(PLACEHOLDER_ADDRESS)}"
