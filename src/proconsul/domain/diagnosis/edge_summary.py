"""The messages of `Edge.Describe`, with which diagnoses read the API gateways of one datacenter.

Tokens without `mesh:read` get them, so they hold no config entry: no key, no path of a file, and no
value of a match or a filter. Consul has none of them, and none is stored.
"""

from typing import Self

from proconsul.domain.base import GoStruct
from proconsul.domain.diagnosis.catalog import cause_named
from proconsul.domain.diagnosis.causes import edge as causes
from proconsul.domain.diagnosis.findings import Cause, Finding
from proconsul.domain.diagnosis.held_certificates import UnixSeconds
from proconsul.domain.mesh.edge.hostnames import certificate_covers
from proconsul.domain.options import QueryOptions
from proconsul.util.validity import Validity


class EdgeFault(GoStruct, frozen=True):
    """The view of a finding about one config entry. The receiver takes the remedy from its catalog."""

    cause: str
    kind: str
    name: str
    reason: str

    @classmethod
    def of(cls, cause: Cause, kind: str, name: str, reason: str) -> Self:
        return cls(cause.id, kind, name, reason)

    def finding(self, datacenter: str) -> Finding:
        """Returns the finding. Its service is the entry's name, so it explains no other entry's fault."""
        values = {"kind": self.kind, "name": self.name}
        cause = cause_named(self.cause, causes)
        return cause.found(self.reason, datacenter=datacenter, service=self.name, values=values)


class PublicCertificate(GoStruct, frozen=True):
    """What each client learns in a handshake. Both times are 0 if servers cannot read the certificate."""

    kind: str = ""
    name: str = ""
    hosts: tuple[str, ...] = ()
    issuer: str = ""
    valid_from: UnixSeconds = 0
    valid_until: UnixSeconds = 0
    renews_itself: bool = False

    @property
    def validity(self) -> Validity:
        return Validity(self.valid_from, self.valid_until)

    def covers(self, host: str) -> bool:
        """Returns True if clients accept it for a host in lower case."""
        return certificate_covers(self.hosts, host)


class ListenerSummary(GoStruct, frozen=True):
    """`scheme` is http, https, tcp or tls. `hosts` are those of its routes, and `routes` their names."""

    name: str
    port: int
    scheme: str
    hosts: tuple[str, ...]
    routes: tuple[str, ...]
    certificates: tuple[str, ...]
    backends: tuple[str, ...]
    """The services that get a share of its calls."""


class GatewaySummary(GoStruct, frozen=True):
    """A gateway that has an entry or an instance. `healthy <= instances`, both in this datacenter."""

    name: str
    datacenter: str
    instances: int
    healthy: int
    listeners: tuple[ListenerSummary, ...]

    @property
    def backends(self) -> list[str]:
        return sorted({name for listener in self.listeners for name in listener.backends})


class ConditionSummary(GoStruct, frozen=True):
    """A condition of Consul's status. `parent` is "gateway", "gateway/listener" or empty."""

    type: str
    reason: str
    parent: str
    is_met: bool


class RouteSummary(GoStruct, frozen=True):
    kind: str
    name: str
    hosts: tuple[str, ...]
    backends: tuple[str, ...]
    conditions: tuple[ConditionSummary, ...]


class UrlRequest(GoStruct, frozen=True):
    """A client's request. The host and the names of headers are in lower case."""

    scheme: str = "https"
    host: str = ""
    port: int = 443
    path: str = "/"
    query: str = ""
    method: str = "GET"
    headers: dict[str, str] | None = None


class EdgeStep(GoStruct, frozen=True):
    """One decision of a gateway about a request. It has either a reason or a fault."""

    hop: str
    reason: str = ""
    fault: EdgeFault | None = None
    details: tuple[str, ...] = ()


class BackendShare(GoStruct, frozen=True):
    service: str
    step: EdgeStep
    path: str = ""
    """The path that the service gets. It is empty if it may have been rewritten."""


class EdgeTrace(GoStruct, frozen=True):
    """How one gateway treats a request. Without backends, a step has a fault."""

    gateway: str
    steps: tuple[EdgeStep, ...]
    requests: tuple[UrlRequest, ...] = ()
    """The requests that reach a listener: the given one, and then the one after a redirect."""
    backends: tuple[BackendShare, ...] = ()
    knows_host: bool = False
    """True if one of its routes is meant for the host."""


class EdgeQuery(QueryOptions, frozen=True):
    datacenter: str = ""
    request: UrlRequest | None = None


class EdgeSummary(GoStruct, frozen=True):
    """With a request, `traces` has a row for each gateway. Backends are not evaluated."""

    gateways: tuple[GatewaySummary, ...] = ()
    routes: tuple[RouteSummary, ...] = ()
    certificates: tuple[PublicCertificate, ...] = ()
    faults: tuple[EdgeFault, ...] = ()
    traces: tuple[EdgeTrace, ...] = ()
