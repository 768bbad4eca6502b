"""The machines that hold a service's leaf without a registered proxy. Consul lacks these types.

See docs/design/tunnels.md.
"""

from msgspec import Struct

from proconsul.domain.options import QueryMeta
from proconsul.domain.system_metadata import Record


class LeafHolder(Struct, frozen=True):
    """An enrolled machine of this datacenter."""

    enrolment_id: str
    node: str
    expires_s: int
    """The Unix time at which the last of its leaves expires."""


class LeafHolderAddresses(QueryMeta, frozen=True):
    """The response of `ConnectCA.LeafHolders`."""

    addresses: tuple[str, ...] = ()
    """The sorted addresses of the holders' nodes in the catalog."""


LEAF_HOLDERS = Record("leaf-holder", LeafHolder)
"""By enrolment ID."""
