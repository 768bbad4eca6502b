"""Plays a case, and lists each statement of a command that the calls contradict.

1. The rules are written. Every route works, so the calls show the access, which `intention check` must name.
2. The gateway mode and the failover are written. `mesh why` must say where the calls arrive.
3. What-if predicts a failure, which then happens. The calls must arrive as predicted, and as `mesh why` says.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Any, NamedTuple, Protocol

from tests.support.agreement.cases import CALLEE, PATHS, PERSON, Case, Entry, Failure, Site

SAMPLE_SEEDS = 30, 14, 22, 10
"""In three sites, these cases have each mode, protocol and verdict, and failures that are easy to end."""
SAMPLE_CALLS = 6
_WHY = "mesh why -format json"
_CHECKS = {"Allowed": "works", "Denied": "fails", "Depends": "depends"}
"""The verdict for the first word of `intention check`."""


class Call(NamedTuple):
    """`source` is the caller of `origin`, or `PERSON`, who dials. `target` is the called site."""

    origin: Site
    source: str
    target: str

    @property
    def callee(self) -> str:
        return f"{CALLEE}.{self.target}"

    def __str__(self) -> str:
        return f"{self.source} in {self.origin.name} -> {self.callee}"


class Arrival(NamedTuple):
    """What has happened to the requests of a call. `site` is where those that passed have arrived."""

    verdict: str
    site: str


class Rounds(NamedTuple):
    """The arrivals in the order of the calls. A failure may leave fewer callers."""

    routed: list[Arrival]
    after_failure: list[Arrival]


class Deployment(Protocol):
    """A federation with the services of `sites`. The first site is the primary."""

    sites: Sequence[Site]

    def run(self, commands: Sequence[tuple[Site, str]]) -> list[str]:
        """Runs each command on its site's `node`. Returns their standard outputs, or else their errors."""

    def write(self, entry: Entry) -> None:
        """Writes a config entry in the primary."""

    def request(self, calls: Sequence[Call], path: str) -> list[str]:
        """Sends a GET for each call. Returns the sites whose applications have responded, or ""."""

    def fail(self, failure: Failure) -> None: ...

    def settled(self, compare: Callable[[], list[str]], *, after_failure: bool) -> list[str]:
        """Returns the result of `compare` once the last change has reached the proxies."""


def all_calls(sites: Sequence[Site]) -> list[Call]:
    names = [site.name for site in sites]
    of_services = [Call(site, site.caller, target) for site in sites for target in names]
    return of_services + [Call(sites[0], PERSON, target) for target in names]


def draw_calls(seed: int, case: Case, sites: Sequence[Site], count: int) -> list[Call]:
    """Returns a sample, which favours the calls of services from and to the site of the failure."""
    random = Random(seed)
    failing = case.failure.site.name if case.failure else ""

    def rank(call: Call) -> float:
        weight = 3 if failing in (call.origin.name, call.target) else 1
        return random.random() / (1 if call.source == PERSON else 2 * weight)

    return sorted(all_calls(sites), key=rank)[:count]


class Comparison:
    """Compares these calls in one case."""

    def __init__(self, deployment: Deployment, case: Case, calls: Sequence[Call]) -> None:
        self._deployment = deployment
        self._case = case
        self._calls = list(calls)
        self._primary = deployment.sites[0]
        self._failure: Failure | None = None
        self._silent: set[tuple[Site, str]] = set()
        self.arrivals: dict[Call, Arrival] = {}
        """Those of the latest round of calls."""

    def play(self) -> Rounds:
        """Raises `AssertionError` with all disagreements."""
        found = self._after_writing(self._case.access_entries(), self._compare_access)
        found += self._admitted_people()
        found += self._after_writing(self._case.routing_entries(), self._compare_explanations)
        routed = [self.arrivals[call] for call in self._calls]
        if failure := self._case.failure:
            found += (f"after the failure, {line}" for line in self._after_failure(failure))
        assert not found, "\n".join([*found, repr(self._case)])
        return Rounds(routed, [self.arrivals[call] for call in self._calls])

    def _after_writing(
        self, entries: Sequence[Entry], compare: Callable[[], Iterator[str]]
    ) -> list[str]:
        for entry in entries:
            self._deployment.write(entry)
        return self._deployment.settled(lambda: [*compare()], after_failure=False)

    def _after_failure(self, failure: Failure) -> list[str]:
        self._calls = [
            call for call in self._calls if call.origin.node not in failure.stopped_nodes
        ]
        predicted = self._predict(failure.loss) if failure.loss else {}
        self._failure = failure
        self._deployment.fail(failure)

        def compare() -> list[str]:
            return [*self._compare_explanations(), *self._compare_prediction(predicted)]

        return self._deployment.settled(compare, after_failure=True)

    def _call(self) -> None:
        paths = PATHS if self._case.protocol == "http" else PATHS[:1]
        by_path = [self._deployment.request(self._calls, path) for path in paths]
        for call, *sites in zip(self._calls, *by_path, strict=True):
            verdict = "works" if all(sites) else "depends" if any(sites) else "fails"
            self.arrivals[call] = Arrival(verdict, max(sites))

    def _ask(
        self, commands: Callable[[Call], Iterator[tuple[Site, str]]]
    ) -> list[tuple[Call, Site, str, str]]:
        """Runs the commands for each call. Returns the call, the site, the command and its output."""
        rows = [(call, *command) for call in self._calls for command in commands(call)]
        outputs = self._deployment.run([(site, command) for _, site, command in rows])
        return [(*row, output) for row, output in zip(rows, outputs, strict=True)]

    # -- access

    def _compare_access(self) -> Iterator[str]:
        """The primary knows all rules, and each site those for its own services."""
        self._call()
        for call, asked, command, output in self._ask(self._checks):
            verdict = self.arrivals[call].verdict
            if _CHECKS.get(output.split()[0].strip(".:,")) != verdict:
                yield f"{call} {verdict}, but `{command}` in {asked.name}: {output.strip()}"

    def _checks(self, call: Call) -> Iterator[tuple[Site, str]]:
        sides = f"dc:{call.origin.name}/{call.source} dc:{call.target}/{CALLEE}"
        for site in self._deployment.sites:
            if site == self._primary or site.name == call.target:
                yield site, f"intention check {sides}"

    def _admitted_people(self) -> list[str]:
        """Proxies and commands could agree on too much, so this states the one rule about people."""
        is_named = any(rule.source == PERSON and rule.effect != "deny" for rule in self._case.rules)
        return [
            f"{call} arrives, although no rule names her"
            for call, arrival in self.arrivals.items()
            if call.source == PERSON and arrival.site and not is_named
        ]

    # -- explanations

    def _compare_explanations(self) -> Iterator[str]:
        self._call()
        answers = [(*row, json.loads(output)) for *row, output in self._ask(self._explanations)]
        if self._failure and any(report["Verdict"] == "unknown" for *_, report in answers):
            self._silent = self._find_silent()
        for call, asked, command, report in answers:
            if not self._explains(report, call, asked):
                problem = report["Problem"] or {"Cause": "", "Reason": ""}
                yield (
                    f"{call}: {self.arrivals[call]}, but `{command}` in {asked.name}:"
                    f" {report['Verdict']} {_used_sites(report)} {problem['Cause']} {problem['Reason']}"
                )

    def _explanations(self, call: Call) -> Iterator[tuple[Site, str]]:
        """Yields where and how a user may ask about a call. Away from the caller, fewer probes help."""
        origin = call.origin
        stopped = self._failure.stopped_nodes if self._failure else set()
        yield origin, f"{_WHY} {call.source} {call.callee}"
        if call.source == PERSON or self._primary.node in stopped:
            return
        if origin != self._primary:
            yield self._primary, f"{_WHY} -datacenter {origin.name} {call.source} {call.callee}"
        if not self._failure:
            # The catalog ignores the case of names, so the path test must too.
            ends = f"{call.source.swapcase()}@{origin.name} service:{CALLEE.title()}@{call.target}"
            yield self._primary, f"{_WHY} service:{ends}"

    def _explains(self, report: Any, call: Call, asked: Site) -> bool:
        verdict, site = self.arrivals[call]
        if report["Verdict"] == "unknown":
            return self._cannot_know(report, call, asked)
        if call.source == PERSON and self._case.protocol == "http" and verdict == "works":
            verdict = "depends"  # `connect dial` may carry anything, and only HTTP passes.
        return bool(report["Verdict"] == verdict and (not site or site in _used_sites(report)))

    def _cannot_know(self, report: Any, call: Call, asked: Site) -> bool:
        """Returns True if the asked site lacks a fact, so that "unknown" is the honest verdict."""
        involved = {call.origin.name, *_used_sites(report)} & {
            s.name for s in self._deployment.sites
        }
        if asked.is_branch and involved != {asked.name}:
            return True  # A branch has only the rules for its own services.
        cause = report["Problem"]["Cause"]
        if (self._case.mode, cause) in (("none", "gateways-unused"), ("remote", "no-relay")):
            return True  # Only the operator knows whether the networks and firewalls allow a direct call.
        failure = self._failure
        if failure and failure.site != call.origin and cause == "drained":
            # Gateways still try what is in maintenance. Only a sidecar avoids such an instance.
            return failure.kind == "critical-gateway" or call.source == PERSON
        return any((asked, name) in self._silent for name in involved)

    def _find_silent(self) -> set[tuple[Site, str]]:
        """Returns each site with each datacenter whose servers do not respond to it."""
        stopped = self._failure.stopped_nodes if self._failure else set()
        sites = self._deployment.sites
        pairs = [
            (site, other.name) for site in sites if site.node not in stopped for other in sites
        ]
        lookups = [(site, f"catalog nodes -datacenter {name}") for site, name in pairs]
        outputs = zip(pairs, self._deployment.run(lookups), strict=True)
        return {pair for pair, output in outputs if not output.startswith("Node")}

    # -- predictions

    def _predict(self, loss: str) -> dict[Call, list[str]]:
        """Returns where each call that arrives now would arrive. What-if knows no call of a person."""
        command = f"federation what-if -format json {loss}"
        (output,) = self._deployment.run([(self._primary, command)])
        rows = json.loads(output)["Routes"]
        predicted = {}
        for call in self._calls:
            if call.source != PERSON and (before := self.arrivals[call].site):
                changes = [
                    (row["After"] or {}).get("Datacenter", "")
                    for row in rows
                    if (row["Datacenter"], row["Before"]["Datacenter"])
                    == (call.origin.name, before)
                    and call.source in row["Callers"]
                ]
                predicted[call] = changes or [before]
        return predicted

    def _compare_prediction(self, predicted: dict[Call, list[str]]) -> Iterator[str]:
        for call, sites in predicted.items():
            if self.arrivals[call].site not in sites:
                yield f"{call}: {self.arrivals[call]}, but what-if has predicted {sites}"


def _used_sites(report: Any) -> list[str]:
    return [path["Target"].split()[-1] for path in report["Paths"] if path["Role"] == "used"]
