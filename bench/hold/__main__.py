"""Checks the promise in docs/explanation/performance.md: how much can one client delay the others?

Three servers and a client agent, first ours and then Consul 1.8.7's, get the same state, the same hostile
requests and the same number of tries. Meanwhile, a bystander reads, writes and renews a session. Each line
shows its slowest request during one scenario. The exit status is 0 if all our verdicts are "ok".

    slow, SLOW  the delay exceeded the limit: by less than a factor of two, or by more
    REFUSED     a request of the bystander failed, in a scenario that is not administrative
    LOST        there was an election, an agent exited or was declared failed, or it grew by more than 2 GiB
    ERROR       the scenario could not be carried out, for example because its set-up was refused

Only a slow scenario is tried again. The bystander's six kinds of requests run staggered, each every 40 ms. A
pause of the whole server can thus be underestimated by 7 ms, and one of writes alone by 40 ms. Floods that
stay well within the promise for ordinary requests are not marked as floods, so that a regression shows.
"""

import argparse
import itertools
import math
import os
import signal
import statistics
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from bench.hold.agent_requests import AGENT_REQUESTS
from bench.hold.dns_questions import DNS_QUESTIONS
from bench.hold.gossip_messages import GOSSIP_MESSAGES, INVENTED_MEMBERS
from bench.hold.held_memory import HELD_MEMORY
from bench.hold.herds import HERDS
from bench.hold.hostile_peers import HOSTILE_PEERS
from bench.hold.http_bodies import HTTP_BODIES
from bench.hold.http_connections import HTTP_CONNECTIONS
from bench.hold.http_reads import HTTP_READS
from bench.hold.http_writes import HTTP_WRITES
from bench.hold.large_commands import LARGE_COMMANDS
from bench.hold.measurement import OK, VERDICTS, Outcome, run
from bench.hold.rpc_calls import RPC_CALLS
from bench.hold.rpc_endpoints import RPC_ENDPOINTS
from bench.hold.scenario import Scenario
from bench.hold.snapshots import SNAPSHOTS
from bench.hold.tls_connections import TLS_CONNECTIONS
from bench.hold.xds_requests import XDS_REQUESTS

ROOT = Path(__file__).parents[2]
OURS = (sys.executable, "-m", "proconsul.cli.main")
CONSUL = os.environ.get("PROCONSUL_CONSUL_BIN", str(ROOT / ".peers/root/usr/bin/consul"))
SCENARIOS = (
    *HTTP_READS, *HTTP_WRITES, *HTTP_BODIES, *HTTP_CONNECTIONS, *RPC_CALLS, *RPC_ENDPOINTS, *DNS_QUESTIONS,
    *LARGE_COMMANDS, *AGENT_REQUESTS, *TLS_CONNECTIONS, *XDS_REQUESTS, *HOSTILE_PEERS, *GOSSIP_MESSAGES,
    *HERDS, *HELD_MEMORY, *SNAPSHOTS, *INVENTED_MEMBERS,
)  # fmt: skip


_ROW = "{:>3}  {:7}  {:>5}  {:>5}  {:10}  {:6}  {:>7}  {:>5}  {:>5}  {}"
_HEADER = _ROW.format(
    "no.", "verdict", "ms", "limit", "slowest", "lost", "peak MB", "+MB", "at s",
    "scenario [caller]: responses"
)  # fmt: skip


def _number(scenario: Scenario) -> int:
    return SCENARIOS.index(scenario) + 1


def _limit_ms(limit_s: float) -> str:
    return f"{limit_s * 1e3:.0f}" if limit_s < math.inf else "-"


def _matches(scenario: Scenario, name: str) -> bool:
    return int(name) == _number(scenario) if name.isdecimal() else name in scenario.name


def _row(outcome: Outcome, elapsed_s: float) -> str:
    scenario = outcome.scenario
    worst = max(outcome.delays)
    errors = outcome.errors
    failed = f"; the bystander got {len(errors)} errors, such as {errors[0]}" if errors else ""
    return _ROW.format(
        _number(scenario), outcome.verdict, round(worst.seconds * 1e3), _limit_ms(outcome.limit_s),
        worst.kind, ",".join(outcome.losses) or "-", round(outcome.peak_mb), round(outcome.growth_mb),
        round(elapsed_s), f"{scenario.name} [{scenario.who}]: {outcome.responses}{failed}",
    )  # fmt: skip


def _print_delays(outcomes: list[Outcome]) -> None:
    """Prints a table in Markdown, with a row for each limit."""
    print("\n| Limit, ms | Scenarios | Median delay, ms | Longest delay, ms | Slowest scenario |")
    print("|---:|---:|---:|---:|---|")
    for limit_s in sorted({outcome.limit_s for outcome in outcomes}):
        delays_ms = {
            outcome.scenario.name: max(outcome.delays).seconds * 1e3
            for outcome in outcomes
            if outcome.limit_s == limit_s
        }
        slowest = max(delays_ms, key=delays_ms.__getitem__)
        figures = f"{statistics.median(delays_ms.values()):,.0f} | {delays_ms[slowest]:,.0f}"
        print(f"| {_limit_ms(limit_s)} | {len(delays_ms)} | {figures} | {slowest} |")
    print()


def _report(program: str, results: Iterator[Outcome]) -> bool:
    """Prints each outcome when it arrives, and then a summary. Returns True if all verdicts are `OK`."""
    print(f"\n{program}\n{_HEADER}", flush=True)
    began = time.monotonic()
    outcomes = []
    for outcome in results:
        print(_row(outcome, time.monotonic() - began), flush=True)
        outcomes.append(outcome)
    _print_delays(outcomes)
    for verdict, meaning in VERDICTS.items():
        if numbers := [_number(each.scenario) for each in outcomes if each.verdict == verdict]:
            print(f"{len(numbers)} x {verdict} ({meaning})", *(() if verdict == OK else numbers))
    return all(outcome.verdict == OK for outcome in outcomes)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog="A NAME is the number of a scenario, or a part of its name.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--list", action="store_true", help="print the scenarios and their limits in ms")
    add("--only", metavar="NAME", nargs="+", action="extend", help="run only these scenarios")
    add("--from", metavar="NAME", dest="first", default="", help="resume at this scenario")
    add("--short", action="store_true", help="run only the selection for tests")
    add("--scale", type=float, default=1.0, help="multiply the size of the state")
    add("--tries", type=int, default=3, help="how often a slow scenario is tried (default: 3)")
    add("--alone", action="store_true", help="do not measure Consul")
    add("--consul", default=CONSUL, help="the program to compare with")
    return parser


def main() -> int:
    """Returns the exit status."""
    parser = _parser()
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))  # this stops the agents, too
    scenarios = [
        scenario
        for scenario in itertools.dropwhile(
            lambda each: not _matches(each, options.first), SCENARIOS
        )
        if any(_matches(scenario, name) for name in options.only or [""])
        and (scenario.short or not options.short)
    ]
    if not scenarios:
        parser.error("no scenario has such a name; --list shows all names")
    if options.list:
        for each in scenarios:
            limit_ms = _limit_ms(each.limit_s(options.scale))
            print(f"{_number(each):3}  {limit_ms:>4}  {each.name} [{each.who}]")
        return 0
    if os.geteuid():
        print("without root, the servers get no priority, so delays are longer", file=sys.stderr)

    def measure(program: str, *command: str) -> bool:
        return _report(
            program, run(program, command, scenarios, options.scale, max(options.tries, 1))
        )

    has_held = measure("proconsul", *OURS)
    if not options.alone:
        measure("Consul", options.consul)
    return 0 if has_held else 1


if __name__ == "__main__":
    sys.exit(main())
