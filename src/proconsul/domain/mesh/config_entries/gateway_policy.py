"""The config entry `gateway-policy`, which Consul does not have (docs/design/calls.md)."""

from collections.abc import Iterator
from ipaddress import ip_network
from typing import override

from msgspec import field

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import Int64
from proconsul.domain.codec.json_view import DurationString
from proconsul.domain.mesh.config_entries.entry import WILDCARD
from proconsul.domain.mesh.config_entries.status import EdgeEntry
from proconsul.util.goquote import go_quote as quote

GATEWAY_POLICY = "gateway-policy"
STREAM_IDLE_S = 300.0
"""The default of `StreamIdleTimeout`."""
REDIRECT_UNROUTED = "unrouted"
REDIRECT_ALWAYS = "always"
REDIRECT_NEVER = "never"
TRUSTED_PROXIES_MAX = 256
STREAMS_MAX = 65_535
_REDIRECTS = (REDIRECT_UNROUTED, REDIRECT_ALWAYS, REDIRECT_NEVER)
_UNDERSCORES = ("REJECT_REQUEST", "DROP_HEADER", "ALLOW")
_SLASHES = ("UNESCAPE_AND_REDIRECT", "UNESCAPE_AND_FORWARD", "REJECT_REQUEST", "KEEP_UNCHANGED")


class GatewayPolicyConfigEntry(EdgeEntry, frozen=True, gc=False):
    """`gateway-policy`: how the API or ingress gateways with this service name treat their clients."""

    KIND = GATEWAY_POLICY
    NEEDS = Capability.EDGE

    trusted_proxies: list[str] | None = None
    redirect_to_https: str = field(default="", name="RedirectToHTTPS")
    redirect_port: Int64 = 0
    request_headers_timeout_ns: DurationString = 0
    stream_idle_timeout_ns: DurationString = 0
    idle_timeout_ns: DurationString = 0
    max_concurrent_streams: Int64 = 0
    headers_with_underscores_action: str = ""
    path_with_escaped_slashes_action: str = ""

    @override
    def problems(self) -> Iterator[str]:
        if not self.name or WILDCARD in self.name:
            yield "Name must be the service name of one gateway"
        yield from super().problems()
        if len(self.trusted_proxies or ()) > TRUSTED_PROXIES_MAX:
            yield f"TrustedProxies has more than {TRUSTED_PROXIES_MAX} networks, so use larger ones"
        for network in self.trusted_proxies or ():
            if not _is_network(network):
                yield f"TrustedProxies: {quote(network[:64])} is not a network such as 10.1.0.0/16"
        for name, choice, known in (
            ("RedirectToHTTPS", self.redirect_to_https, _REDIRECTS),
            ("HeadersWithUnderscoresAction", self.headers_with_underscores_action, _UNDERSCORES),
            ("PathWithEscapedSlashesAction", self.path_with_escaped_slashes_action, _SLASHES),
        ):
            if choice and choice not in known:
                yield f"{name} must be one of {', '.join(known)}, and not {quote(choice[:64])}"
        if not 0 <= self.redirect_port < 65536:
            yield "RedirectPort must be between 1 and 65535"
        if not 0 <= self.max_concurrent_streams <= STREAMS_MAX:
            yield f"MaxConcurrentStreams must be between 1 and {STREAMS_MAX}"
        for name, timeout_ns in (
            ("RequestHeadersTimeout", self.request_headers_timeout_ns),
            ("StreamIdleTimeout", self.stream_idle_timeout_ns),
            ("IdleTimeout", self.idle_timeout_ns),
        ):
            if timeout_ns and timeout_ns < 1_000_000_000:
                yield f'{name} must be a duration of at least "1s"'

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        """The token of an ingress gateway may have no rule for `mesh`."""
        return authorizer.service_read(self.name)


def _is_network(text: str) -> bool:
    try:
        ip_network(text)
    except ValueError:
        return False
    return "%" not in text  # Envoy refuses the zone of an IPv6 address.
