"""Draws the intentions, the routing and the failure of one case from a seed."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, NamedTuple

CALLEE = "db"
PERSON = "contractor"
"""An identity that `people add` has created."""
PATHS = "/public", "/private"
"""The HTTP permissions of all cases tell only these two requests apart."""
MODES = "none", "local", "remote"
NEAREST = "nearest"
_GROUP = "eu"
_BRANCHES = "@branches"
_EFFECTS: dict[str, dict[str, Any]] = {
    "allow": {"Action": "allow"},
    "deny": {"Action": "deny"},
    "allow-public": {"Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/public"}}]},
    "deny-private": {"Permissions": [{"Action": "deny", "HTTP": {"PathPrefix": "/private"}}]},
}

type Entry = dict[str, Any]


class Site(NamedTuple):
    """A datacenter with one gateway, the service `CALLEE`, and one service that calls it in all sites."""

    name: str
    gateway: str
    """The node of the gateway, which is also the server."""
    node: str
    """The node of both services."""
    caller: str
    is_branch: bool = False

    def upstream(self, target: str) -> str:
        """Returns the caller's upstream for a site. Only one that names none fails over to the nearest."""
        return CALLEE if target == self.name else f"{CALLEE}.{target}"


class Rule(NamedTuple):
    """An intention. `called` is empty, `dc:NAME` or `group:NAME`, and `effect` a key of `_EFFECTS`."""

    origin: str
    source: str
    called: str
    destination: str
    effect: str

    def as_source(self) -> Entry:
        kind, _, site = self.called.partition(":")
        field = {"dc": "DestinationDatacenter", "group": "DestinationGroup"}.get(kind)
        scope = {field: site} if field else {}
        return {"Name": self.source, "Datacenter": self.origin} | scope | _EFFECTS[self.effect]


class Failure(NamedTuple):
    """A part that fails in `site`. A link leads from there to `other`.

    The kinds are `gateway`, `sidecar` (their Envoy stops), `critical-gateway`, `critical-instance` (they
    keep running in maintenance), `machine` (of the services), `datacenter` and `link`.
    """

    kind: str
    site: Site
    other: str = ""

    @property
    def loss(self) -> str:
        """The arguments of `federation what-if`, or "" if it cannot name this failure."""
        site = self.site
        return {
            "gateway": f"-gateway {site.name}/{site.gateway}",
            "machine": f"-machine {site.name}/{site.node}",
            "datacenter": site.name,
            "link": f"-link {site.name}/{self.other}",
        }.get(self.kind, "")

    @property
    def stopped_nodes(self) -> set[str]:
        site = self.site
        return {"machine": {site.node}, "datacenter": {site.node, site.gateway}}.get(
            self.kind, set()
        )


KINDS = (
    *("gateway", "critical-gateway", "sidecar", "critical-instance"),
    *("machine", "datacenter", "link"),
)


@dataclass(frozen=True)
class Case:
    rules: tuple[Rule, ...]
    failure: Failure | None = None
    protocol: str = "tcp"
    mode: str = "local"
    is_mode_global: bool = True
    """True if `proxy-defaults` has the mode, and False if the `service-defaults` of `CALLEE` has it."""
    failover: tuple[str, ...] = ()
    """The datacenters in a resolver, or only `NEAREST` for a `service-failover` entry."""
    members: tuple[str, ...] = ("*",)
    """Those of the group that rules may name."""

    def access_entries(self) -> list[Entry]:
        """Returns the config entries that decide access, in an order that the servers accept."""
        group = {"Kind": "datacenter-group", "Name": _GROUP, "Datacenters": self.members}
        # A new denial is refused if an allow outranks it, so the denials come first.
        denials = [rule for rule in self.rules if rule.effect == "deny"]
        return [group, self._service_defaults(), *_intentions(denials), *_intentions(self.rules)]

    def routing_entries(self) -> list[Entry]:
        mode = {"MeshGateway": {"Mode": self.mode}}
        entries = [
            proxy_defaults(self.mode) if self.is_mode_global else self._service_defaults() | mode
        ]
        if self.failover == (NEAREST,):
            entries.append({"Kind": "service-failover", "Name": CALLEE, "Mode": NEAREST})
        elif self.failover:
            failover = {"*": {"Datacenters": self.failover}}
            entries.append({"Kind": "service-resolver", "Name": CALLEE, "Failover": failover})
        return entries

    def _service_defaults(self) -> Entry:
        return {"Kind": "service-defaults", "Name": CALLEE, "Protocol": self.protocol}


def proxy_defaults(mode: str) -> Entry:
    return {"Kind": "proxy-defaults", "Name": "global", "MeshGateway": {"Mode": mode}}


def _intentions(rules: Sequence[Rule]) -> list[Entry]:
    sources: dict[str, list[Entry]] = {}
    for rule in rules:
        sources.setdefault(rule.destination, []).append(rule.as_source())
    return [
        {"Kind": "service-intentions", "Name": name, "Sources": rows}
        for name, rows in sources.items()
    ]


ALLOW_ALL = tuple(Rule(origin, "*", "", "*", "allow") for origin in ("", _BRANCHES))


def draw_case(seed: int, sites: Sequence[Site]) -> Case:
    """Any 21 seeds in a row have each kind of failure in each mode."""
    random = Random(seed)
    names = [site.name for site in sites]
    protocol = random.choice(("tcp", "http"))
    site, other = random.sample(sites, 2)
    return Case(
        rules=_draw_rules(random, sites, protocol),
        failure=Failure(KINDS[seed % len(KINDS)], site, other.name),
        protocol=protocol,
        mode=MODES[seed % len(MODES)],
        is_mode_global=random.random() < 0.5,
        failover=random.choice(((), (NEAREST,), tuple(random.sample(names, 2)))),
        members=tuple(random.sample([*names, "*"], 2)),
    )


def _draw_rules(random: Random, sites: Sequence[Site], protocol: str) -> tuple[Rule, ...]:
    """Few names and many places, so that most rules have rivals. Most cases allow what no rule decides."""
    names = [site.name for site in sites]
    origins = ["", "", _BRANCHES, *random.sample(names, 2)]
    sources = ["*", "*", PERSON, *(site.caller for site in sites), sites[0].caller.swapcase()]
    places = ["", "", f"group:{_GROUP}", *(f"dc:{name}" for name in random.sample(names, 2))]
    callee = random.choice((CALLEE, CALLEE, CALLEE.upper()))
    rules = list(ALLOW_ALL) if random.random() < 0.7 else []
    for _ in range(random.randint(2, 8)):
        destination = random.choice((callee, callee, "*"))
        has_permissions = protocol == "http" and destination != "*"
        effect = random.choice([*_EFFECTS] if has_permissions else ["allow", "deny"])
        sides = map(random.choice, (origins, sources, places))
        rules.append(Rule(*sides, destination, effect))
    by_sides: Mapping[object, Rule] = {
        (rule.origin, rule.source.lower(), rule.called, rule.destination): rule for rule in rules
    }
    return tuple(by_sides.values())
