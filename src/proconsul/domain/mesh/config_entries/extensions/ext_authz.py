"""The arguments of `builtin/ext-authz`, which asks an external authorizer about each call.

`InsertOptions` places the filter, by default last. ACME's challenges, the check of a branch's or peer's
identity, and the caller's metadata stay first, and the router stays last. A new `Timeout`, `RetryPolicy`,
`StatPrefix` or `StatusOnError` closes no open connection, unlike other changes.
"""

from collections.abc import Iterator
from typing import override

from msgspec import field

from proconsul.domain.golang.regexp import RegexpError, check_for_envoy
from proconsul.domain.mesh.config_entries.extensions.arguments import (
    ArgumentBlock,
    ExtensionCallee,
    ExtensionHeader,
    ExtensionTarget,
    FilterArguments,
    GrpcTarget,
    choice_problems,
    count_problems,
)
from proconsul.domain.mesh.config_entries.extensions.scope import HTTP

_RELATIVE = ("BeforeFirstMatch", "AfterFirstMatch", "BeforeLastMatch", "AfterLastMatch")


class HeaderNamePattern(ArgumentBlock, frozen=True):
    """Matches the names of headers."""

    contains: str = ""
    exact: str = ""
    prefix: str = ""
    safe_regex: str = ""
    suffix: str = ""
    ignore_case: bool = False

    @override
    def problems(self) -> Iterator[str]:
        patterns = (self.contains, self.exact, self.prefix, self.safe_regex, self.suffix)
        if sum(map(bool, patterns)) != 1:
            yield "exactly one of Contains, Exact, Prefix, SafeRegex and Suffix must be set"
        elif self.safe_regex:
            try:
                check_for_envoy(self.safe_regex)
            except RegexpError as error:
                yield f"SafeRegex must be a regular expression of RE2: {error}"


class AuthzRequest(ArgumentBlock, frozen=True):
    """The headers that an HTTP authorizer gets."""

    allowed_headers: list[HeaderNamePattern] = field(default_factory=list)
    headers_to_add: list[ExtensionHeader] = field(default_factory=list)


class AuthzResponse(ArgumentBlock, frozen=True):
    """Where the headers of an HTTP authorizer's response go. The fields have Envoy's names."""

    allowed_upstream_headers: list[HeaderNamePattern] = field(default_factory=list)
    allowed_upstream_headers_to_append: list[HeaderNamePattern] = field(default_factory=list)
    allowed_client_headers: list[HeaderNamePattern] = field(default_factory=list)
    allowed_client_headers_on_success: list[HeaderNamePattern] = field(default_factory=list)
    dynamic_metadata_from_headers: list[HeaderNamePattern] = field(default_factory=list)


class AuthzHttpService(ArgumentBlock, frozen=True):
    """An authorizer that allows a request by the status 200."""

    target: ExtensionTarget = ExtensionTarget()
    path_prefix: str = ""
    authorization_request: AuthzRequest = AuthzRequest()
    authorization_response: AuthzResponse = AuthzResponse()

    @override
    def problems(self) -> Iterator[str]:
        if self.path_prefix and not self.path_prefix.startswith("/"):
            yield "PathPrefix must begin with /"


class AuthzBody(ArgumentBlock, frozen=True):
    """How much of a request's body the authorizer gets. The fields have Envoy's names."""

    max_request_bytes: int = 0
    allow_partial_message: bool = False
    pack_as_bytes: bool = False

    @override
    def problems(self) -> Iterator[str]:
        if self != AuthzBody():
            yield from count_problems("MaxRequestBytes", self.max_request_bytes, least=1)


class AuthzConfig(ArgumentBlock, frozen=True):
    """The block `Config`."""

    bootstrap_metadata_labels_key: str = ""
    clear_route_cache: bool = False
    grpc_service: GrpcTarget | None = field(default=None, name="GrpcService")
    http_service: AuthzHttpService | None = field(default=None, name="HttpService")
    include_peer_certificate: bool = False
    metadata_context_namespaces: list[str] = field(default_factory=list)
    status_on_error: int = 403
    stat_prefix: str = ""
    with_request_body: AuthzBody = AuthzBody()

    @override
    def problems(self) -> Iterator[str]:
        if bool(self.grpc_service) == bool(self.http_service):
            yield "exactly one of GrpcService and HttpService must be set"


class InsertOptions(ArgumentBlock, frozen=True):
    """The place of a filter among the others. The default is the last one before the call is passed on."""

    location: str = ""
    filter_name: str = ""

    @override
    def problems(self) -> Iterator[str]:
        yield from choice_problems("Location", self.location, "", "First", "Last", *_RELATIVE)
        if self.location in _RELATIVE and not self.filter_name:
            yield f"{self.location} needs a FilterName"

    def index_in(self, names: list[str]) -> int:
        """Returns the index among these filters, whose last stays last. Raises ValueError."""
        terminal = len(names) - 1
        if self.location not in _RELATIVE:
            return 0 if self.location == "First" else terminal
        matches = [index for index, name in enumerate(names) if name == self.filter_name]
        if not matches:
            raise ValueError(f"InsertOptions.FilterName must be one of {', '.join(names)}")
        match = matches[0 if "First" in self.location else -1]
        return min(match + self.location.startswith("After"), terminal)


class AuthzArguments(FilterArguments, frozen=True):
    """The authorizer, and the place of its filter."""

    insert_options: InsertOptions = InsertOptions()
    config: AuthzConfig = AuthzConfig()

    @property
    @override
    def callee(self) -> ExtensionCallee | None:
        if grpc := self.config.grpc_service:
            return ExtensionCallee(grpc.target, "grpc")
        http = self.config.http_service
        return ExtensionCallee(http.target, HTTP) if http else None
