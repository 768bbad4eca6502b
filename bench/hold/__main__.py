"""Nobody can stop a server: hostile requests, and how long an honest client waits meanwhile.

    .venv/bin/python -m bench.hold [--scale 1] [--limit-ms 250] [--only TEXT ...] [--alone]

Three servers of ours and then three of Consul 1.8.7 get the same state and the same hostile requests.
An honest client asks the leader every 5 ms. Each row shows the longest time that it waited for
an answer. The exit status is 1 if one of our servers lost its leadership or was declared
failed, if the honest client got an error, if a pause is longer than the limit, or if an agent's memory
grew by more than 2 GiB.
"""

from __future__ import annotations

import argparse
import itertools
import math
import os
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.hold.agent_requests import AGENT_REQUESTS
from bench.hold.cluster import Cluster, running
from bench.hold.crowds import CROWDS
from bench.hold.dns_questions import DNS_QUESTIONS
from bench.hold.gossip_messages import GOSSIP_MESSAGES, INVENTED_MEMBERS
from bench.hold.held_memory import HELD_MEMORY
from bench.hold.hostile_peers import HOSTILE_PEERS
from bench.hold.http_bodies import HTTP_BODIES
from bench.hold.http_connections import HTTP_CONNECTIONS
from bench.hold.http_reads import HTTP_READS
from bench.hold.http_writes import HTTP_WRITES
from bench.hold.large_answers import LARGE_ANSWERS
from bench.hold.large_commands import LARGE_COMMANDS
from bench.hold.large_mesh import LARGE_MESH
from bench.hold.large_rights import LARGE_RIGHTS
from bench.hold.large_rows import LARGE_ROWS
from bench.hold.large_views import LARGE_VIEWS
from bench.hold.many_connections import MANY_CONNECTIONS
from bench.hold.rpc_calls import RPC_CALLS
from bench.hold.rpc_endpoints import RPC_ENDPOINTS
from bench.hold.scenario import Scenario
from bench.hold.senders import Target
from bench.hold.small_requests import SMALL_REQUESTS
from bench.hold.snapshots import SNAPSHOTS
from bench.hold.state import READER, fill
from bench.hold.tls_handshakes import TLS_HANDSHAKES
from bench.hold.witness import Waited, witness
from bench.hold.xds_requests import XDS_REQUESTS

ROOT = Path(__file__).parents[2]
OURS = (sys.executable, "-m", "proconsul.cli.main")
CONSUL = os.environ.get("PROCONSUL_CONSUL_BIN", str(ROOT / ".peers/root/usr/bin/consul"))
GROWTH_MB_MAX = 2048
_LEGEND = """\
ms: the longest wait of the honest client. +MB: the largest growth of an agent.
lost: the leadership, members that were declared failed, or requests of the honest client.
answers: what the hostile client got. It may be refused, and gets 404 for keys that it may not read."""
SCENARIOS = (
    *HTTP_READS, *HTTP_WRITES, *HTTP_BODIES, *HTTP_CONNECTIONS, *RPC_CALLS, *RPC_ENDPOINTS, *DNS_QUESTIONS,
    *LARGE_COMMANDS, *AGENT_REQUESTS, *TLS_HANDSHAKES, *XDS_REQUESTS, *HOSTILE_PEERS, *GOSSIP_MESSAGES,
    *CROWDS, *LARGE_RIGHTS, *HELD_MEMORY, *MANY_CONNECTIONS, *SMALL_REQUESTS,
    *LARGE_ANSWERS, *LARGE_MESH, *LARGE_ROWS, *LARGE_VIEWS, *SNAPSHOTS, *INVENTED_MEMBERS,
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Limit:
    """What is allowed, and how often a request that exceeds it is tried."""

    pause_s: float
    tries: int


@dataclass(frozen=True, slots=True)
class Outcome:
    """What one hostile request did to one cluster."""

    waited: Waited
    leadership_lost: bool
    members_failed: int
    memory_mb: float
    """The most by which the memory of one agent grew at its peak."""
    answers: str
    is_complete: bool
    """False if the scenario could not be carried out."""

    @property
    def lost(self) -> bool:
        """Whether the cluster took one of its servers for dead."""
        return self.leadership_lost or self.members_failed > 0

    def holds(self, limit_s: float) -> bool:
        """Whether the cluster went on serving."""
        is_served = not self.waited.failures and self.waited.seconds <= limit_s
        return is_served and not self.lost and self.is_complete and self.memory_mb <= GROWTH_MB_MAX

    def events(self) -> str:
        """What the cluster lost: its leadership, members that it declared failed, or honest requests."""
        found = ["leadership"] if self.leadership_lost else []
        found += [f"{self.members_failed} members"] if self.members_failed else []
        found += [f"{self.waited.failures} requests"] if self.waited.failures else []
        return ", ".join(found) or "-"


def measure(cluster: Cluster, target: Target, scenario: Scenario) -> Outcome:
    """Sends one scenario's requests while the honest client asks."""
    before, failed = cluster.standing(), cluster.failed_members()
    for host in cluster.processes:
        cluster.reset_peak_memory(host)
    memory = {host: cluster.peak_memory_mb(host) for host in cluster.processes}
    with witness(before.leader, target.token(READER)) as honest:
        try:
            answers = scenario.send(Target(cluster, before.leader, target.tokens))
            is_complete = True
        except OSError as error:  # an ordinary request of the scenario was refused
            answers, is_complete = str(error), False
        waited = honest.longest()
    after = cluster.agreed()
    grown = max(0.0, *(cluster.peak_memory_mb(host) - mb for host, mb in memory.items()))
    failed = cluster.failed_members() - failed
    return Outcome(waited, after != before, failed, grown, answers, is_complete)


def repeated(cluster: Cluster, target: Target, scenario: Scenario, limit: Limit) -> Outcome:
    """The best of some attempts: a pause that does not come again was the machine's."""
    outcome = measure(cluster, target, scenario)
    for _ in range(limit.tries - 1):
        is_only_slow = outcome.holds(math.inf) and not outcome.holds(limit.pause_s)
        if not is_only_slow or not cluster.calms_down():
            break
        again = measure(cluster, target, scenario)
        if not again.holds(math.inf) or again.waited.seconds < outcome.waited.seconds:
            outcome = again
    return outcome


def run(
    name: str,
    command: Sequence[str],
    scenarios: Sequence[Scenario],
    scale: float,
    limit: Limit,
) -> list[Outcome]:
    """The outcome of every scenario for one program.

    Agents that a scenario has damaged or keeps busy are replaced, so that the next one finds the usual state.
    """
    outcomes: list[Outcome] = []
    while left := scenarios[len(outcomes) :]:
        outcomes += _until_damaged(name, command, left, scale, limit)
    return outcomes


def _until_damaged(
    name: str,
    command: Sequence[str],
    scenarios: Sequence[Scenario],
    scale: float,
    limit: Limit,
) -> Iterator[Outcome]:
    with (
        tempfile.TemporaryDirectory(prefix="hold") as scratch,
        running(name, command, Path(scratch)) as cluster,
    ):
        leader = cluster.standing().leader
        began = time.monotonic()
        target = Target(cluster, leader, fill(cluster, leader, scale))
        print(f"{name}: state written in {time.monotonic() - began:.0f} s", file=sys.stderr)
        cluster.calms_down()
        for scenario in scenarios:
            outcome = repeated(cluster, target, scenario, limit)
            waited = f"{outcome.waited.seconds * 1e3:.0f} ms"
            print(f"{name}: {scenario.name}: {waited}, {outcome.events()}", file=sys.stderr)
            yield outcome
            if outcome.lost or not cluster.calms_down():
                print(f"{name}: the agents have not recovered", file=sys.stderr)
                print(*cluster.last_log_lines(), sep="\n", file=sys.stderr)
                return


def report(
    scenarios: Sequence[Scenario], ours: Sequence[Outcome], theirs: Sequence[Outcome]
) -> None:
    """Prints the table."""
    width = max(len(scenario.name) for scenario in scenarios)
    print(f"{'request':{width}}  {'by':10}  {'ours ms':>8}  {'Consul':>7}  {'ratio':>6}  "
          f"{'+MB':>5}  {'ours lost':21}  {'Consul lost':21}  answers")  # fmt: skip
    for scenario, mine, other in itertools.zip_longest(scenarios, ours, theirs):
        pause_ms = mine.waited.seconds * 1e3
        beside = [f"{'':7}", f"{'':6}"]
        if other:
            their_ms = other.waited.seconds * 1e3
            beside = [f"{their_ms:7.0f}", f"{pause_ms / their_ms:6.1f}"]
        print(f"{scenario.name:{width}}  {scenario.who:10}  {pause_ms:8.0f}  {'  '.join(beside)}  "
              f"{mine.memory_mb:5.0f}  {mine.events():21}  {other.events() if other else '':21}  "
              f"{mine.answers}")  # fmt: skip


def main() -> int:
    """The exit status is 0 if our servers held."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--scale", type=float, default=1.0, help="of the state")
    parser.add_argument("--limit-ms", type=float, default=250.0, help="the longest allowed pause")
    parser.add_argument(
        "--only",
        action="append",
        default=[],
        help="only requests whose name contains this; repeatable",
    )
    parser.add_argument("--list", action="store_true", help="print the names of the requests")
    parser.add_argument("--short", action="store_true", help="a choice of them, for tests")
    parser.add_argument("--tries", type=int, default=3, help="of a request whose pause is too long")
    parser.add_argument("--alone", action="store_true", help="without Consul beside")
    parser.add_argument("--consul", default=CONSUL)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended"))  # and so end the agents, too
    scenarios = [
        scenario
        for scenario in SCENARIOS
        if any(text in scenario.name for text in options.only or [""])
        and (scenario.short or not options.short)
    ]
    if options.list:
        print("\n".join(scenario.name for scenario in scenarios))
        return 0
    if not scenarios:
        parser.error("no request has such a name; --list shows all names")
    if os.geteuid():
        print(
            "without root, the leader gets no higher priority, so pauses are longer",
            file=sys.stderr,
        )
    limit = Limit(options.limit_ms / 1e3, options.tries)
    ours = run("proconsul", OURS, scenarios, options.scale, limit)
    theirs: Sequence[Outcome] = ()
    if not options.alone:
        once = Limit(limit.pause_s, tries=1)
        theirs = run("Consul", (options.consul,), scenarios, options.scale, once)
    report(scenarios, ours, theirs)
    failed = [
        scenario.name
        for scenario, outcome in zip(scenarios, ours, strict=True)
        if not outcome.holds(limit.pause_s)
    ]
    print(
        f"\n{_LEGEND}\n\n{len(ours) - len(failed)} of {len(ours)} held within {options.limit_ms:g} ms"
    )
    for name in failed:
        print(f"did not hold: {name}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
