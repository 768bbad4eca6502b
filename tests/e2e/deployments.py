"""Starts several datacenters, each run by us or by real Consul, and analyses their logs.

Everything is verified and encrypted, and ACLs deny by default.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from proconsul.dev.spec import AclSpec, DatacenterSpec, Host, Software, WorldSpec
from proconsul.dev.world import World
from tests.e2e.e2e_support import QUIET_MACHINE
from tests.support.trees import in_words_of_1_8

OURS = Software.PROCONSUL
THEIRS = Software.CONSUL
CURRENT = Software.CURRENT_CONSUL

CONFIG: Mapping[str, object] = {
    # Consul tries its first join of the WAN before its gateways are up, then waits this long
    "retry_interval_wan": "1s",
    "performance": {"raft_multiplier": 1, "leave_drain_time": "100ms"},
}

SURE_GOSSIP = {"retransmit_mult": 10}
"""With the default of 4, about one message in 200 misses a member of a pool of five."""

_LINE = re.compile(r"^\s*\S+ \[(INFO|WARN|ERROR|ERR)\]\s+(.*)$")
_NORMAL = (
    (re.compile(r"'"), '"'),
    (re.compile(r"rpc error making call: "), ""),
    (re.compile(r"[0-9a-f]{8}-(?:[0-9a-f]{4}-){3}[0-9a-f]{12}"), "ID"),
    (re.compile(r"\bdc\d-[sgc]\d\b"), "NODE"),
    (re.compile(r"\bdc\d\b"), "DC"),
    (re.compile(r"\b\d+\.\d+\.\d+\.\d+(?::\d+)?"), "ADDRESS"),
    (re.compile(r"\b(?:[0-9a-f]{2}:){7,}[0-9a-f]{2}\b"), "KEYID"),
    (re.compile(r"\b\d+(?:\.\d+)?(?:ns|us|µs|ms|s|m|h)(?:\d+(?:\.\d+)?(?:ms|s|m))*"), "TIME"),
    (re.compile(r"\b\d+(?:\.\d+)?\b"), "N"),
)
_LOAD = re.compile(
    # A machine that is short of time: a member that was not heard in time says that it is here
    r"Refuting a (?:suspect|dead) message|Was able to connect to \S+ but other probes failed"
    # An idle connection is closed after 120 s, just when its fourth keepalive is due
    r"|(?:yamux:|multiplex conn accept failed).*(?:shutdown|closed|broken pipe|reset by peer)"
    # What was asked for before it was replicated
    r"|(?:Request error|RPC failed).*not found",
    re.IGNORECASE,
)
_SLOW = re.compile(
    r"timeout|timed out|deadline|failed to contact|no answer"
    # Late heartbeats cause an election.
    r"|leadership|No cluster leader|not the leader|Not ready to serve"
    # A dialer abandons a handshake that takes longer than its probe, or than that with another gateway.
    r"|TLS handshake failed: conn=\S+ error=EOF"
    # If a response was on its way to the abandoned connection, the server sees a reset.
    r"|(?:TLS handshake failed|cannot decode request).*(?:reset by peer|broken pipe)"
    r"|TLS handshake failed: conn=\S+ error=connection ended within the handshake"
    # An agent that started before its token existed remembers that for 30 s.
    r"|update blocked by ACLs",
    re.IGNORECASE,
)
_INTERRUPTED = re.compile(
    r"EOF|shut(ting )?down|closed|reset by peer|broken pipe|connection (refused|ended)"
    r"|failed to get conn|no server currently reachable|failed towards datacenter"
    r"|No path to datacenter|Raft leader not found",
    re.IGNORECASE,
)


def deployment(
    *software: Software,
    servers: int = 1,
    gateways: int = 1,
    more: Mapping[str, object] | None = None,
) -> WorldSpec:
    """Datacenters, the first is the primary. Without gateways servers are routed.

    The second one has so many `servers`, the others one. `more` is configuration.
    """
    # With a multiplier of 1, a pause of half a second deposes the leader of several servers.
    long_timeouts = {"performance": {"raft_multiplier": 5}} if servers > 1 else {}
    datacenters = [
        DatacenterSpec(
            f"dc{n}",
            servers=servers if n == 2 else 1,
            gateways=gateways,
            software=s,
            routed=not gateways,
            agent_config=long_timeouts if n == 2 else {},
        )
        for n, s in enumerate(software, 1)
    ]
    return WorldSpec(
        tuple(datacenters),
        agent_config={**CONFIG, **(more or {})},
        log_level="INFO",
        acl=AclSpec(),
    )


def normal(line: str) -> str:
    """A log line's level, subsystem and text without what differs from one world to the next."""
    line = in_words_of_1_8(line)
    for pattern, word in _NORMAL:
        line = pattern.sub(word, line)
    return line


def _is_slowness(text: str) -> bool:
    return not QUIET_MACHINE and bool(_SLOW.search(text))


def is_interruption(error: str) -> bool:
    """True if a busy machine explains this error of a request during which an agent was replaced."""
    return not QUIET_MACHINE and bool(_SLOW.search(error) or _INTERRUPTED.search(error))


@dataclass(frozen=True, slots=True)
class LogMark:
    """Where the agents' logs end now."""

    sizes: Mapping[str, int]

    @staticmethod
    def now(world: World) -> LogMark:
        return LogMark({h.label: world.agent(h).log.stat().st_size for h in world.hosts})

    @staticmethod
    def beginning(world: World) -> LogMark:
        return LogMark({h.label: 0 for h in world.hosts})

    def complaints(self, world: World, hosts: Iterable[Host]) -> Counter[str]:
        """Warnings and errors of these agents since then, as `normal` has them."""
        found: Counter[str] = Counter()
        for host in hosts:
            with world.agent(host).log.open("rb") as log:
                assert any(_LINE.match(line.decode(errors="replace")) for line in log), (
                    f"no line in the log of {host.label} has the expected format"
                )
                log.seek(self.sizes[host.label])
                for line in log.read().decode(errors="replace").splitlines():
                    match = _LINE.match(line)
                    if (
                        match
                        and match[1] != "INFO"
                        and not _LOAD.search(line)
                        and not _is_slowness(line)
                    ):
                        found[f"{match[1]} {normal(match[2])}"] += 1
        return found


def run_by(world: World, software: Software) -> list[Host]:
    return [host for host in world.hosts if host.software is software]
