"""The table of endpoints: their names, their types, the server that answers them, and what they may cost.

Servers and clients both know every `Method`. On a server, an `Endpoint` connects it with a handler. The
handler itself asks the caller's authorizer for the permissions that a request needs.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from enum import Enum, auto
from typing import Any, Protocol, TypeForm, override

from msgspec import Struct

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import NOBODY, UNPRIVILEGED_BYTES_MAX, Authorizer
from proconsul.domain.base import GoStruct
from proconsul.domain.errors import IllFormedMethodError, UnknownMethodError
from proconsul.domain.options import QueryOptions
from proconsul.net.stream import PeerInfo

REQUEST_BYTES_MAX = 1 << 20
"""The limit for most requests, which rarely have a kilobyte."""
LARGE_REQUEST_BYTES_MAX = (8 << 20) + (64 << 10)
"""The limit for requests with many rows or values: the largest command in the log, and its envelope."""
BRANCH_SEPARATOR = "@"
"""A follower forwards the request of a branch to its leader as `<method>@<branch>`. A server that knows no
branches finds no such method."""

_NO_OPTIONS = QueryOptions()
_ACCESS_SERVICES = frozenset((
    "ACL", "AgentCA", "ConfigEntry", "ConnectCA", "Entrance", "Federation", "Intention", "Invitation",
    "Machines", "Peering", "People", "Replication",
))  # fmt: skip


class Routing(Enum):
    """Which server answers."""

    HERE = auto()
    """The server that receives the call."""
    DATACENTER = auto()
    """Any server of the request's datacenter."""
    LEADER = auto()
    """The leader of the request's datacenter, or any server there if the request allows stale responses."""
    PRIMARY = auto()
    """Like LEADER, but always in the primary datacenter."""


class Owner(Enum):
    """Which datacenter has the authoritative copy of the data that a write changes."""

    DATACENTER = auto()
    """Each datacenter has data of its own."""
    PRIMARY = auto()
    """At least some requests change data that secondaries copy from the primary."""


class Access(Enum):
    """Which connections may call a method."""

    SERVERS = auto()
    """Only those with a server's certificate, wherever Raft demands one, too (docs/design/rpc.md)."""
    AGENTS = auto()
    """Only ordinary connections, which need a certificate if the server verifies them."""
    INSECURE = auto()
    """Also those of agents without a valid certificate."""
    ENROLMENT = auto()
    """Also those of machines that join with an invitation."""


class Cost(Enum):
    """The cost of an endpoint's most expensive request.

    The forwarder stops a request that computes for longer than `computing_s`. That is a hundred times
    what the largest request needs with 50,000 keys and 10,000 instances.
    """

    POINT = "point", 1.0
    """A few rows, found by key, or a few numbers."""
    ROWS = "rows", 30.0
    """All rows that the caller may see, in batches."""
    WRITE = "write", 5.0
    """A command in the log, which every server applies in one step."""
    SIGNING = "signing", 5.0
    """A signature, on a thread. `mesh.ca.limits` limits how many run."""
    EVERYBODY = "everybody", 5.0
    """A request to all members of a gossip pool."""

    def __init__(self, _: str, computing_s: float) -> None:
        self.computing_s = computing_s


class BranchAccess(Struct, frozen=True):
    """What the servers of a branch may do with a method in another datacenter (docs/design/branches.md).

    The handler finds the branch in `Call.branch`, and must not call any other datacenter for it.
    """

    summary: str
    """A sentence for the reference that says what the branch can do or learn."""
    authorizer: Authorizer = NOBODY
    """The permissions of the call. The request's token is dropped."""
    subject: Callable[[Any], str] | None = None
    """Returns the datacenter that a request is about, which must be the branch itself."""
    request_bytes_max: int = UNPRIVILEGED_BYTES_MAX
    is_public: bool = False
    """True if the branch's servers forward it for any local caller. Otherwise only they may call it."""


class UrgencyFacts(Protocol):
    """What the rules in `rpc.urgency` may read of a server's state. Nothing blocks."""

    @property
    def datacenter(self) -> str: ...

    def has_agent(self, node: str) -> bool: ...


class Empty(GoStruct, frozen=True, gc=False):
    """Go's `struct{}`."""


class Method[RequestT = Any, ResponseT = Any](Struct, frozen=True, eq=False):
    """The signature and the policy of an RPC. The defaults are those of a read; use `write` for others.

    `rpc.methods` has all instances, and mypy checks calls against them.
    """

    name: str
    request: TypeForm[RequestT]
    response: TypeForm[ResponseT]
    route: Routing = Routing.LEADER
    is_read: bool = True
    """True if a call may be repeated automatically."""
    owner: Owner | None = None
    """None exactly for reads."""
    is_fenced: bool = False
    """True if a call waits while the primary hands its role over, and then goes to the new one."""
    is_local: Callable[[Any], bool] = lambda _request: False
    """Returns True for a request that the primary does not own. It is neither sent there nor fenced."""
    access: Access = Access.AGENTS
    branch: BranchAccess | None = None
    """What a branch may do with it. None is nothing."""
    capability: Capability = Capability.NONE
    """A client agent does not call a server that lacks it, because Consul logs each unknown method."""
    is_cacheable: bool = False
    """True if the response depends only on the state, the request and the permissions."""
    is_discovery: bool = False
    """True if it reads only instances and their nodes. `acl.enable_remote_discovery` applies to it."""
    accepts_peer: bool = False
    """True if the handler obeys the request's `peer_name`. Other reads refuse a request that has one."""
    is_synchronous: bool = True
    """True if the handler may be tried without a task. It is abandoned at its first wait, and run again."""
    is_rate_limited: bool = True
    """True if calls count against `limits.request_limits`."""
    needs_state: bool = True
    """False if a server responds even while its datacenter recovers from the loss of its state."""
    is_protected: bool = False
    """True if a replaced server refuses it, and one that may be replaced lets it wait. Exempt a write only
    if a successor would miss nothing, or if it is needed to change the leader."""
    is_urgent: Callable[[Any, UrgencyFacts], bool] = lambda _request, _facts: False
    """Returns True for a protected request that does not wait. A replaced server still refuses it."""
    awaits_recovery: bool = False
    """True if it is refused after `setup -from-snapshot`, until the other datacenters have responded."""
    refills_state: bool = False
    """True if the leader of a primary that has lost its state serves it to its own process."""
    needs_listing: bool = False
    """True if, with the managed CA, only an active machine of the membership record may call it."""
    accepts_old_record: bool = False
    """True for a write that other datacenters may call before this server has a current record."""
    is_routine: bool = True
    """True if the audit log records only denials, as for reads and heartbeats."""
    denies_in_response: bool = False
    """True for a read that reports a denial or an unknown token without an error."""
    timer: str | None = None
    """The metric for the time on the server that answers, including the wait of a blocking query."""
    datacenter_field: str = "datacenter"
    """The request's field with the datacenter that should answer."""
    request_bytes_max: int = REQUEST_BYTES_MAX
    has_values: bool = False
    """True if the server's limits for values and transactions apply to a request, too."""
    lists_own_links: bool = False
    """True if any token may send a long request, because it lists the token's policies or roles."""

    @property
    def controls_access(self) -> bool:
        """True if a revocation may depend on this method, which may then use the rate limits' reserve."""
        return self.name.partition(".")[0] in _ACCESS_SERVICES

    def datacenter_of(self, request: RequestT) -> str:
        """Returns the datacenter that should answer; "" if the request names none."""
        return getattr(request, self.datacenter_field, "")

    @override
    def __repr__(self) -> str:
        return self.name


def options_of(request: object) -> QueryOptions:
    """Returns the options for blocking, consistency and filters. Other requests have the defaults."""
    return request if isinstance(request, QueryOptions) else _NO_OPTIONS


def token_of(request: object) -> str:
    """Returns the request's token, or "". The types that have one share no base class."""
    return getattr(request, "token", "")


def peer_of(request: object) -> str:
    """Returns the cluster peer that the request is about, or ""."""
    return getattr(request, "peer_name", "") or ""


def write[RequestT, ResponseT](
    name: str,
    request: TypeForm[RequestT],
    response: TypeForm[ResponseT],
    route: Routing = Routing.LEADER,
    *,
    owner: Owner,
    **policy: Any,
) -> Method[RequestT, ResponseT]:
    """Declares a write. By default it is audited and protected, and fenced if the primary owns it."""
    is_fenced = policy.setdefault("is_fenced", owner is Owner.PRIMARY)
    policy = {"awaits_recovery": is_fenced, "is_protected": True, "is_routine": False, **policy}
    return Method(
        name, request, response, route, is_read=False, owner=owner, is_synchronous=False, **policy
    )


class Call(Struct, frozen=True):
    """What a handler gets in addition to its request."""

    authorizer: Authorizer
    source: tuple[str, int] | None
    """The caller's address; None if the call came from this agent."""
    branch: str = ""
    """The other datacenter that has sent the call, if it is a branch (docs/design/branches.md)."""


class Endpoint:
    """A method with its handler on this server.

    Only the constructor is generic. In a list of `Endpoint[Any, Any]`, mypy would accept any handler.
    """

    def __init__[RequestT, ResponseT](
        self,
        method: Method[RequestT, ResponseT],
        cost: Cost,
        handler: Callable[[RequestT, Call], Awaitable[ResponseT]],
        prepare: Callable[[RequestT], RequestT] | None = None,
        *,
        attribute: Callable[[RequestT, PeerInfo | None], RequestT] | None = None,
        resolves: Callable[[RequestT], bool] | None = None,
        needs_token: bool = True,
        token_last: bool = False,
        ends_with_commit: bool = False,
    ) -> None:
        self.method: Method = method
        self.cost = cost
        self.handler: Callable[[Any, Call], Awaitable[Any]] = handler
        self.prepare: Callable[[Any], Any] | None = prepare
        """Changes the request before it is handled or forwarded, if its route depends on its content.
        Runs on every server that the call passes. May raise an error to refuse the request."""
        self.attribute: Callable[[Any, PeerInfo | None], Any] | None = attribute
        """Like `prepare`, but notes the sender in a write. The peer is None for this process."""
        self.resolves: Callable[[Any], bool] | None = resolves
        """Returns True if this request's token must be resolved; None means always. Some calls must work
        with tokens that do not exist yet, or are about another token."""
        self.needs_token = needs_token
        """False if every caller gets the same response, so that the token need not be resolved."""
        self.token_last = token_last
        """True if Consul reports other errors of the request before an unknown token."""
        self.refuses_peer = (
            method.is_read and not method.accepts_peer and hasattr(method.request, "peer_name")
        )
        """True for a read whose request could name a cluster peer that the handler would ignore."""
        self.is_shielded = not (method.is_read or ends_with_commit)
        """True if the handler runs in a task that outlives a cancelled caller. A frequent write can avoid
        that task with `ends_with_commit` if its only effect is one command, which Raft applies atomically."""


class EndpointTable:
    """All endpoints of a server by name. It does not change once it is built."""

    def __init__(self, endpoints: Iterable[Endpoint]) -> None:
        self._endpoints: dict[str, Endpoint] = {}
        for endpoint in endpoints:
            name = endpoint.method.name
            if name in self._endpoints:
                raise ValueError(f"endpoint {name} is defined twice")
            self._endpoints[name] = endpoint
        self._services = {name.partition(".")[0] for name in self._endpoints}

    def __getitem__(self, method: Method) -> Endpoint:
        return self._endpoints.get(method.name) or self.find(method.name)

    def find(self, name: str) -> Endpoint:
        """Returns the endpoint for a name from the wire. Raises `UnknownMethodError` with Go's message."""
        endpoint = self._endpoints.get(name)
        if endpoint is None:
            service, dot, _ = name.rpartition(".")
            if not dot:
                raise IllFormedMethodError(name)
            if service in self._services:
                raise UnknownMethodError(f"method {name}")
            raise UnknownMethodError(f"service {name}")
        return endpoint

    def __iter__(self) -> Iterator[Endpoint]:
        return iter(self._endpoints.values())
