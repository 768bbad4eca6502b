"""The dimensions of the test, and the worlds in which each event runs.

All protocols and paths carry traffic at the same time, so one trial pairs its event with all of them. Naming
a relay changes every gateway's configuration. Each event therefore runs with a relay on one link, and without
on the other.

`make test-all` plays each event on one link, and those of the WAN also on the tunnel.
`make explore` plays the rest.
"""

import math
import zlib
from dataclasses import dataclass

SERVICES = {"db": "tcp", "api": "http", "rpc": "grpc"}
"""The services with sidecars, and their protocols."""
EXTERNAL = {f"ext-{name}": protocol for name, protocol in SERVICES.items()}
"""The services behind the terminating gateways."""
ALL_SERVICES = SERVICES | EXTERNAL
CANARY = "canary"
TWINS = {"api": CANARY} | {f"ext-{name}": name for name in SERVICES}
"""Where redirects, splits and routes send a service's calls."""
SPARE = "spare"
"""An upstream of the callers that gets no calls. It takes the settings that no call could survive."""

REQUESTS = {"HTTP/1": "api", "HTTP/2": "rpc", "gRPC call": "rpc", "new TCP": "db"}
LONG_LIVED = {"gRPC stream": "rpc", "WebSocket": "api", "busy TCP": "db", "idle TCP": "db"}
PROTOCOLS = REQUESTS | LONG_LIVED
"""The service that each protocol calls."""
KINDS = ("fast", "slow", "failing", "slow", "slow")
"""The requests of each protocol of `REQUESTS`, in turn. Their number is odd, so both instances get each."""

PATHS = ("local", "ingress", "one gateway", "two gateways", "terminating", "peered", "relayed")
ACROSS_THE_WAN = PATHS[2:]
THROUGH_TUNNELS = tuple(path for path in ACROSS_THE_WAN if path != "peered")

RTO_S_MAX = 120.0
"""Linux's longest retransmission timeout."""
BACKOFF_RISK = 1e-6
"""The accepted chance that an intact connection needs longer than `Link.backoff_s`."""


@dataclass(frozen=True, slots=True)
class Link:
    """The network between the services' datacenter and all others."""

    name: str
    round_trip_s: float
    loss: float
    timeout_s: float
    """A request is lost if the mesh delays it for longer."""
    drain_s: int
    """The limit of a drain, which the long-lived connections always exhaust."""

    def backoff_s(self, outage_s: float) -> float:
        """Returns how long after the end of an outage TCP may still be retransmitting.

        The timeout doubles with each attempt (RFC 6298, section 5.5). In the worst case, an attempt
        falls just before the repair, and the next pause is the outage plus the first timeout. Each later
        attempt fails if the segment or its acknowledgement is lost.
        """
        failure = 1 - (1 - self.loss) ** 2
        attempts = math.ceil(math.log(BACKOFF_RISK, failure)) if failure else 1
        first_timeout_s = max(1.0, 3 * self.round_trip_s)  # sections 2.2 and 2.4
        pause_s = outage_s + first_timeout_s
        return sum(min(pause_s * 2**attempt, RTO_S_MAX) for attempt in range(attempts))


NEAR = Link("near", 0.0, 0.0, timeout_s=10, drain_s=15)
FAR = Link("far", 0.8, 0.02, timeout_s=20, drain_s=25)
TUNNEL = Link("tunnel", 0.6, 0.02, timeout_s=20, drain_s=25)
"""The services' datacenter is outbound-only, so all calls of the federation reach it through tunnels."""


@dataclass(frozen=True, slots=True)
class Layout:
    link: Link
    relay: bool

    def __str__(self) -> str:
        return f"{self.link.name}_{'relay' if self.relay else 'direct'}"

    @property
    def has_tunnels(self) -> bool:
        return self.link is TUNNEL

    @property
    def paths(self) -> tuple[str, ...]:
        return tuple(path for path in PATHS if self.relay or path != "relayed")


TUNNELLED = Layout(TUNNEL, relay=True)
LAYOUTS = [*(Layout(link, relay) for link in (NEAR, FAR) for relay in (False, True)), TUNNELLED]
SAMPLE = ("widen_intention", "name_another", "add_failover", "failing_url", "only_agent")
"""The events that `make ci` plays, in a world of their own."""
_OF_THE_WAN = ("called_gateway", "calling_gateway", "gateway_machine", "wan_outage", "small_mtu")


def layouts_of(event: str) -> list[Layout]:
    """Returns one layout for each link. The choice does not change when other events are added."""
    near = zlib.crc32(event.encode()) % 2 == 0
    return [Layout(NEAR, near), Layout(FAR, not near), TUNNELLED]


def main_layouts_of(event: str) -> list[Layout]:
    """Returns those of the event's layouts that `make test-all` adds to `make ci`.

    Tunnels have their own code to recover from an event of the WAN or its gateways, so that is no repetition.
    """
    if event in SAMPLE:
        return []
    layouts = layouts_of(event)
    choice = zlib.crc32(event.encode()) // 2
    if event.startswith(_OF_THE_WAN):
        return [layouts[choice % 2], TUNNELLED]
    return [layouts[choice % 3]]


def service_of(path: str, protocol: str) -> str:
    return ("ext-" if path == "terminating" else "") + PROTOCOLS[protocol]


def works_on_consul(path: str, protocol: str) -> bool:
    """Consul 1.16 has no relays, and its intentions deny a peer's calls to a service of gRPC."""
    return path != "relayed" and (path, PROTOCOLS[protocol]) != ("peered", "rpc")
