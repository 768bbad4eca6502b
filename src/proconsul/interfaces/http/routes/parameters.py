"""The query parameters that several operations have."""

from datetime import timedelta
from typing import Annotated

from msgspec import Meta

from proconsul.domain.base import Uint64
from proconsul.interfaces.http.operation import (
    PRESENCE,
    QueryParameter,
    ResponseStatus,
    Supports,
)

PASSING = QueryParameter("passing", PRESENCE, "Only instances whose checks all pass")
TAG = QueryParameter("tag", list[str], "Only instances with this tag. It may be repeated")
NEAR = QueryParameter(
    "near", str, "Sorts by the estimated round trip from this node. `_agent` is the agent's own"
)
PEER = QueryParameter(
    "peer",
    str,
    "Reads what this peer exports. It needs `service:write` on any service, or read on all names",
)
NODE_META = QueryParameter(
    "node-meta", list[str], "Only nodes with this `key:value` in their metadata. It may be repeated"
)
MERGE_CENTRAL_CONFIG = QueryParameter(
    "merge-central-config", PRESENCE, "Merges `proxy-defaults` and `service-defaults` into proxies"
)
SOURCE = QueryParameter("source", str, "The calling service", is_required=True)
DESTINATION = QueryParameter("destination", str, "The called service", is_required=True)
CAS = QueryParameter(
    "cas",
    Uint64,
    "Writes only if the object has this `ModifyIndex`, or with 0 if it does not exist. Read a "
    "replicated object in the primary, because its copies have other indexes. Servers of "
    "Consul ignore it",
)
CHANGED = ResponseStatus(409, "`cas` is not the object's index, so nothing was written.")
RELAY_FACTOR = QueryParameter(
    "relay-factor",
    Annotated[int, Meta(ge=0, le=5)],
    "Each agent also sends its response through this many others, from 0 to 5",
)

BY_FEATURE = {
    Supports.DC: [QueryParameter("dc", str, "The datacenter. The default is that of the agent")],
    Supports.BLOCKING: [
        QueryParameter("index", Uint64, "Waits for a change after this `X-Consul-Index`"),
        QueryParameter("wait", timedelta, "The longest wait, such as `30s`"),
    ],
    Supports.CONSISTENCY: [
        QueryParameter("stale", PRESENCE, "Lets any server respond, also without a leader"),
        QueryParameter("consistent", PRESENCE, "Makes the leader confirm its leadership first"),
        QueryParameter("leader", PRESENCE, "Asks the leader despite `discovery_max_stale`"),
        QueryParameter("max_stale", timedelta, "Lets a server respond that lags at most this long"),
    ],
    Supports.CACHED: [QueryParameter("cached", PRESENCE, "Lets the agent respond from its cache")],
    Supports.FILTER: [QueryParameter("filter", str, "An expression that selects rows")],
}
