"""The configuration of a gateway's splicer, which Envoy passes on as the payload of a health check.

The agent may be of a later release than the splicer. So fields are only ever added, at the end of a row.

See docs/design/tunnels.md.
"""

import json
from typing import NamedTuple

PLAN_SOCKET = "plan"
"""The name of the socket in the splicer's directory that accepts plans."""
APPLIED = b"applied\n"
SERVICES_PORT = 8307
SERVERS_PORT = 8308
RELAYED_PORT = 8306
"""The ports of a stand-in. At a site, the exit has the first."""
VISITOR_HINT = "proconsul-visitor"
"""An API or ingress gateway offers this ALPN name, so that its calls count against the budget of visitors."""
LABEL_TLV = 0xE0
"""The field of a PROXY header in which the splicer names the gateway that Envoy is to dial."""


class SiteGateway(NamedTuple):
    """A gateway that dials this relay."""

    datacenter: str
    path: str
    """The Unix socket to which Envoy passes only that gateway's authenticated connections."""
    host: str
    """The loopback address of its stand-in."""


class RelayGateway(NamedTuple):
    """A gateway that this site dials."""

    datacenter: str
    path: str
    """The Unix socket from which Envoy leads to that relay, with mutual TLS."""
    label: str
    host: str
    port: int
    exit_host: str
    reserved: str = ""
    """Unused. It keeps the position of the next field, on which agents and splicers of all releases agree."""
    spare_s_max: float = 0.0
    """If it is not 0, the site replaces a spare connection before it has been idle for this long."""


class ProxiedGateway(NamedTuple):
    """A gateway that this one reaches only through an HTTP proxy."""

    datacenter: str
    stand_in: str
    """The loopback address that Envoy dials in its place."""
    host: str
    port: int
    proxy_file: str
    """The file with the proxy's URL. Envoy's admin interface shows the plan, so it has no password."""

    @property
    def target(self) -> tuple[str, int]:
        return self.host, self.port


class SplicerPlan(NamedTuple):
    """All gateways with which this one has tunnels, or that it dials through a proxy."""

    sites: tuple[SiteGateway, ...] = ()
    relays: tuple[RelayGateway, ...] = ()
    proxied: tuple[ProxiedGateway, ...] = ()

    def encode(self) -> bytes:
        """Returns one line of JSON."""
        return json.dumps(self).encode() + b"\n"

    @classmethod
    def decode(cls, line: bytes) -> SplicerPlan:
        """Ignores the fields of other releases. Raises ValueError or TypeError."""
        sites, relays, *later = json.loads(line)
        proxied = later[0] if later else ()
        return cls(
            tuple(SiteGateway(*row[: len(SiteGateway._fields)]) for row in sites),
            tuple(RelayGateway(*row[: len(RelayGateway._fields)]) for row in relays),
            tuple(ProxiedGateway(*row[: len(ProxiedGateway._fields)]) for row in proxied),
        )
