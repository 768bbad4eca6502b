"""The declaration of one operation of the HTTP API (docs/design/rpc.md).

Routing, the reference pages, the OpenAPI description and the client are derived from it. The router checks
only the switches. Handlers parse all other input and check permissions, since their errors must be Consul's.

Routing is that of Go's `ServeMux`. Operations with the same path prefix form one route, with one `Allow`
header, one label in the metrics, and the time limit of its most expensive operation. The router removes a
write's switch whose value is false, so that no handler can take `?recurse=false` for true. The audit log and
the check for cross-origin requests keep their own lists of paths, so that each security policy can be
reviewed in one place.

Decorators would fill a registry at import, so handlers could not be loaded on demand.
"""

import re
from enum import Flag, auto

from msgspec import Struct

from proconsul.interfaces.http.api import Handler
from proconsul.rpc.table import Cost

PLACEHOLDER = re.compile(r":(\w+)")
"""A parameter in a path, such as `:key`."""


class Supports(Flag):
    """The groups of query parameters that many operations share."""

    NOTHING = 0
    DC = auto()
    BLOCKING = auto()
    CONSISTENCY = auto()
    CACHED = auto()
    FILTER = auto()
    READ_OPTIONS = DC | BLOCKING | CONSISTENCY


class Trait(Flag):
    """How the router treats an operation."""

    NONE = 0
    NEEDS_ACLS = auto()
    """It gets 401 while ACLs are disabled."""
    NEEDS_CONSOLE = auto()
    """It exists only with `ui_config.enabled`."""
    IGNORES_NAMESPACE = auto()
    """Its route is about an agent or a datacenter as a whole, so any namespace is accepted."""
    ERRORS_HAVE_INDEX = auto()
    """A failed GET of its route has the X-Consul headers, too."""
    OWN_BODY_LIMIT = auto()
    """The handlers of its route limit the size of the body, in place of the general limit."""
    ALLOW_BY_PATH = auto()
    """The methods that its route allows depend on the end of the path."""


class Deferred(Struct, frozen=True):
    """A handler or a type in a module that an agent does not import at its start."""

    module: str
    name: str


class Media(Struct, frozen=True):
    """A body that is not a single JSON document."""

    type: str
    is_stream: bool = False
    """True if it is endless, or may be too large for memory."""
    item: object = None
    """The type of each document in a stream of JSON."""
    may_be_absent: bool = False
    """True if an empty response has no media type, as in Go."""


TEXT = Media("text/plain")
BYTES = Media("application/octet-stream")


class QueryParameter(Struct, frozen=True):
    """A parameter in the query string."""

    name: str
    type: object
    """A list may be repeated. `PRESENCE` is for a parameter that needs no value."""
    meaning: str
    is_required: bool = False
    returns: object = None
    """The type or `Media` of the response with this parameter, if that differs."""


PRESENCE = object()


class ResponseStatus(Struct, frozen=True):
    """A status that an operation has besides 200 and the errors of all operations."""

    code: int
    meaning: str
    has_result: bool = False
    """True if the body is like that of a 200. Otherwise it is a message, or empty."""


ABSENT = ResponseStatus(404, "There is no such object.")
"""An ordinary result of a read, for which the client returns None."""
NOT_FOUND = ResponseStatus(404, "The request names something that does not exist.")
REFUSED = ResponseStatus(409, "The request is refused. The message has the reason and the remedy.")
NOT_IMPLEMENTED = ResponseStatus(501, "This agent or its servers lack the feature.")


class ApiOperation(Struct, frozen=True, kw_only=True):
    """One method of one path."""

    id: str
    """`group.verb`, which is `client.group.verb()` in the client."""
    route: str
    """The method and the path, such as `GET /v1/kv/:key`. The handler gets the parameters as `req.rest`."""
    handler: Handler | Deferred
    cost: Cost
    """What its most expensive request costs this agent, apart from the RPCs that it makes."""
    description: str
    """The purpose and the response, in Markdown. Links are relative to docs/reference."""
    needs: list[str]
    """The permissions without which the example is denied, such as `key:read on the key`."""
    filtered_by: list[str] = []
    """The permissions without which the response lacks the subject of the first one."""
    acl_note: str = ""
    """How other requests than the example differ in their permissions. It is not tested."""
    supports: Supports = Supports.NOTHING
    traits: Trait = Trait.NONE
    parameters: list[QueryParameter] = []
    body: object = None
    """The type of the request's JSON, or `Media`. With `| None`, the body may be omitted."""
    returns: object
    """The type of the response's JSON, `Deferred`, `Media`, or None for an empty body."""
    statuses: list[ResponseStatus] = []
    example_query: str = ""
    example_body: str = ""
    """`$NAME` in an example is a variable of the shell."""

    @property
    def method(self) -> str:
        return self.route.partition(" ")[0]

    @property
    def path(self) -> str:
        return self.route.partition(" ")[2]

    @property
    def pattern(self) -> str:
        """The path up to its first parameter, by which the router finds it."""
        return self.path.partition(":")[0]

    @property
    def switches(self) -> tuple[str, ...]:
        """The `PRESENCE` parameters of a write. The router removes them if their value is false."""
        if self.method == "GET":  # clients of Consul send any value with reads
            return ()
        return tuple(parameter.name for parameter in self.parameters if parameter.type is PRESENCE)

    @property
    def summary(self) -> str:
        """The first sentence of the description, without its period."""
        return self.description.partition(". ")[0].removesuffix(".")


class ApiArea(Struct, frozen=True):
    """The operations of the page docs/reference/http-`name`.md."""

    name: str
    title: str
    intro: str
    operations: tuple[ApiOperation, ...]
