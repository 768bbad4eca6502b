"""Plays a history, ends its faults, and checks the invariants."""

import logging
import re
import traceback
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import partial

from tests.support.histories import invariants
from tests.support.histories.branches import Branches
from tests.support.histories.budgets import OUTAGES_S, Budgets
from tests.support.histories.clients import Clients
from tests.support.histories.disk_steps import DiskSteps
from tests.support.histories.generator import (
    FAULTS,
    LATER_SEEDS,
    RELAY_SEEDS,
    REPLICATION_SEEDS,
    SITE_SEEDS,
    History,
)
from tests.support.histories.innocent import InnocentEvents
from tests.support.histories.innocent_generator import INNOCENT_SEEDS
from tests.support.histories.intent.checks import IntentChecks
from tests.support.histories.intent.generator import INTENT_SEEDS
from tests.support.histories.ledger import Ledger
from tests.support.histories.operator import Operator
from tests.support.histories.optional import OptionalFeatures
from tests.support.histories.outcome import Outcome
from tests.support.histories.preconditions import Impossible
from tests.support.histories.refusals import Circumstances, is_expected
from tests.support.histories.replicated_writes import ReplicatedWrites, narrow_links
from tests.support.histories.replication import ReplicationChecks
from tests.support.histories.routes import RETURN_S, SWITCH_S
from tests.support.histories.sites import Sites
from tests.support.histories.steps import Steps
from tests.support.simulation.federation import Federation, simulate
from tests.support.simulation.pruning import try_to_prune
from tests.support.simulation.replicas import assert_equal_replicas
from tests.support.simulation.safety import SafetyViolation, require, without_retry
from tests.support.simulation.services import Service, SharedService

log = logging.getLogger("proconsul.simulation")

HEALING_S = 65
"""How long the operator waits before each round of remedies."""
ROUNDS = 5
"""A remedy may only uncover the next fault, as a new gateway uncovers that the others refuse its server."""
SPREAD_S = 5
"""In a healthy federation, every server knows of an expulsion after this time."""


def play(history: History) -> Outcome:
    outcome = Outcome(history)
    links = narrow_links(history.seed) if history.seed in REPLICATION_SEEDS else nullcontext()
    with links, simulate(history.seed) as federation:
        federation.options = history.features
        run = _Run(federation, outcome)
        try:
            with run.replication.observing():
                run.build_datacenters()
                if history.seed in INTENT_SEEDS:
                    run.play_against_intent()
                else:
                    run.play_under_load()
            run.verify()
        except (AssertionError, SafetyViolation) as error:
            run.failures.append(_describe(error))
        run.summarise()
    return outcome


def _describe(error: BaseException) -> str:
    """Returns the message of a failed check, or else where it has failed."""
    return str(error) or "".join(traceback.format_exception(error, limit=-4))


def _problem(check: Callable[..., object], *arguments: object) -> str:
    try:
        check(*arguments)
    except AssertionError as error:
        return _describe(error)
    return ""


class _Run:
    def __init__(self, federation: Federation, outcome: Outcome) -> None:
        self._federation = federation
        self._outcome = outcome
        self._ledger = Ledger(federation)
        self._operator = Operator(
            self._ledger,
            SharedService if outcome.history.seed >= LATER_SEEDS else Service,
        )
        self._steps = Steps(self._ledger, self._operator)
        self._optional = OptionalFeatures(self._ledger)
        self.replication = ReplicationChecks(self._ledger)
        self._writes = (
            ReplicatedWrites(self._ledger, self.replication, outcome.history.seed)
            if outcome.history.seed in REPLICATION_SEEDS
            else None
        )
        self._has_faults = False
        self._pruned = 0
        self._routes = self._operator.routes
        outcome.remedies = self._operator.remedies
        self._disk_steps = DiskSteps(self._ledger, self._operator)
        self._budgets = Budgets(self._ledger)
        self._ledger.lose_intention = self._budgets.suspend
        self._clients = Clients(self._ledger, self._budgets, outcome.history.seed)
        self._circumstances = Circumstances(self._ledger)
        self._returning = set(re.findall(r"return_disk (\w+)", str(outcome.history)))
        has_sites = outcome.history.seed in SITE_SEEDS
        self._sites = (
            Sites(outcome.history, self._ledger, self._operator, self._is_calm)
            if has_sites
            else None
        )
        is_innocent = outcome.history.seed in INNOCENT_SEEDS
        is_honest = has_sites or is_innocent or outcome.history.seed in INTENT_SEEDS
        has_branches = outcome.history.declared("branch") and not is_honest
        self._branches = (
            Branches(outcome.history, self._ledger, self._operator) if has_branches else None
        )
        self.failures: list[str] = []

    def summarise(self) -> None:
        outcome = self._outcome
        ledger = self._ledger
        if overruns := self._budgets.overruns:
            self.failures.append(
                f"{len(overruns)} calls failed beyond the budget, from {overruns[0]} to {overruns[-1]}"
            )
        outcome.failure = "\n".join(self.failures)
        outcome.warnings = self._federation.journal.summary() if self.failures else ""
        operations = [row for site in ledger.registers.values() for row in site.operations]
        completed = sum(row.returned is not None for row in operations)
        outcome.counts |= {"operations": completed, "pruned": self._pruned, **self._budgets.counts}
        outcome.counts |= self._branches.attacker.counts if self._branches else {}
        outcome.counts |= self._sites.counts if self._sites else {}
        outcome.counts["peerings"] = self._optional.peerings
        outcome.counts |= self._optional.shared_keys.counts
        outcome.counts |= self.replication.counts
        outcome.excuses = sorted({e.name for site in ledger.copies.values() for e in site.excuses})

    def verify(self) -> None:
        """Checks everything that was recorded so far."""
        crashes = self._federation.journal.crashes
        require(not crashes, "".join(crashes[:1]))
        self._clients.verify()
        self._optional.shared_keys.verify()
        self.replication.verify()
        if self._sites:
            self._sites.verify()
        with without_retry():
            self._routes.streams_keep_to_routes()

    def _note(self, text: str) -> None:
        log.info("==== %s", text)
        self._outcome.transcript.append(f"{self._federation.now:8.3f} {text}")

    def build_datacenters(self) -> None:
        """Each datacenter gets a snapshot from before the next one joined."""
        history = self._outcome.history
        federation = self._federation
        relays = []
        for datacenter, roles in history.layout().items():
            self._note(f"{datacenter}: {roles}")
            is_spoke = relays and datacenter in history.declared("spoke")
            if options := history.options(datacenter):
                with self._routes.changing():
                    federation.add_site(datacenter, options, **roles)
            else:
                (federation.add_spoke if is_spoke else federation.add_datacenter)(
                    datacenter, **roles
                )
            if self._branches and datacenter == federation.primary:
                self._branches.prepare()
            self._ledger.save(datacenter)
            self._disk_steps.save_disks(self._returning)
            if datacenter in history.declared("relay"):
                relays.append(datacenter)
                self._steps.relays(*relays)

    def play_against_intent(self) -> None:
        """Compares the federation with the model after each step that has a pause, and at the end."""
        history = self._outcome.history
        checks = IntentChecks(self._federation, self._steps, history.model(), history.seed)
        for step in history.steps:
            self._note(step)
            kind, *arguments, pause_s = step.split()
            try:
                if "&" in arguments:
                    checks.take_together(
                        [row.split() for row in step.rpartition(" ")[0].split("&")]
                    )
                elif refusal := checks.take(kind, *arguments):
                    self._outcome.refused += 1
                    self._note(f"    refused: {' '.join(refusal.split()):.200}")
            except Impossible as reason:
                self._outcome.impossible += 1
                self._note(f"    impossible: {reason}")
            if float(pause_s):
                self._federation.sleep(float(pause_s))
                checks.compare()
        self._federation.sleep(SPREAD_S)
        checks.compare(is_last=True)
        self._outcome.counts |= checks.counts

    def play_under_load(self) -> None:
        """Takes all steps while clients work, and checks the federation once it has healed."""
        history = self._outcome.history
        self._start_clients()
        if history.seed in INNOCENT_SEEDS:
            self.play_without_remedies()
        else:
            for step in history.steps:
                self.take(step)
            self.follow_remedies()
        self.finish()
        if history.seed >= RELAY_SEEDS:
            self.repair_last_links()

    def _start_clients(self) -> None:
        """Each datacenter gets its services, and a second snapshot that has them."""
        history = self._outcome.history
        self._operator.deploy_services()
        self._optional.converge()
        self._ledger.set_intention()
        for datacenter in history.declared("spoke"):
            self._steps.spoke(datacenter)
        self._ledger.mesh_changes += 1
        self._ledger.start_writes()
        self._optional.shared_keys.start_writes()
        self._clients.start()
        self._federation.sleep(SPREAD_S)
        self._clients.call_all()
        for datacenter in self._ledger.datacenters:
            self._ledger.save(datacenter)

    def play_without_remedies(self) -> None:
        """Takes all steps of an innocent history, and waits until the federation has healed."""
        events = InnocentEvents(self._ledger, self._optional)
        self._budgets.suspend()
        for step in (*self._outcome.history.steps, "calm +0"):
            self._note(step)
            self._optional.shared_keys.note(step)
            self.replication.note(step)
            kind, *arguments, pause_s = step.split()
            try:
                getattr(events, kind)(*arguments)
            except Impossible as reason:
                self._outcome.impossible += 1
                self._note(f"    impossible: {reason}")
            self._ledger.start_writes()
            self._optional.shared_keys.start_writes()
            self._federation.sleep(float(pause_s))
            events.verify()
            self.verify()
        self._outcome.counts |= events.counts

    def take(self, step: str) -> None:
        actions, _, pause_s = step.rpartition(" ")
        commands = [action.split() for action in actions.split(" & ")]
        self._note(step)
        self._optional.shared_keys.note(step)
        self.replication.note(step)
        self._disk_steps.save_disks(self._returning)
        self._clients.hurry()
        was_calm = not self._circumstances.unsettled
        if self._branches:
            self._branches.collect()
        is_timed = step.startswith("cut_link") and self._is_working()
        for copies in self._ledger.copies.values():
            copies.observe()
        if self._writes:
            self._writes.start()
            self._federation.sleep(1)  # The step then meets transfers.
        self._federation.network.kernel.run_concurrently(
            *(partial(self._attempt, *words, is_alone=len(commands) == 1) for words in commands)
        )
        if is_timed and self._routes.all_have_routes():
            self._federation.sleep(SWITCH_S)
            problem = _problem(self._routes.traffic_flows)
            assert not problem, f"{SWITCH_S} s after a link failed, {problem}"
            self._outcome.switches += 1
        self._attack()
        if self._branches:
            self._branches.attack(is_working=was_calm and not self._has_faults)
        self._ledger.start_writes()
        self._optional.shared_keys.start_writes()
        if self._writes:
            self._writes.start()
        self._federation.sleep(float(pause_s))
        self._prune()
        self._note_agreement()
        if float(pause_s) >= SPREAD_S:
            self._settle()
        self._routes.adjust_firewalls()
        self.verify()

    def _attempt(self, kind: str, *arguments: str, is_alone: bool) -> None:
        self._budgets.begin(kind, list(arguments), is_calm=not self._circumstances.unsettled)
        self._has_faults = kind in FAULTS or (self._has_faults and kind != "repair")
        known = self._circumstances.before(kind, arguments, is_alone=is_alone)
        if OUTAGES_S[kind] or (kind == "restore" and not self._ledger.has_present_mesh(*arguments)):
            self._circumstances.unsettled.add(kind)
            self._ledger.mesh_changes += 1
        owners = self._sites, self._branches, self._steps, self._disk_steps
        step = next(getattr(owner, kind) for owner in owners if hasattr(owner, kind))
        try:
            refusal = " ".join(_problem(step, *arguments).split())
        except Impossible as reason:
            self._outcome.impossible += 1
            self._note(f"    impossible: {reason}")
            return
        self._circumstances.note(kind)
        if refusal:
            self._outcome.refused += 1
            self._note(f"    refused: {refusal:.400}")
            if not is_expected(refusal, known | self._circumstances.after(arguments)):
                self.failures.append(f"unexpected refusal of {kind} in {sorted(known)}: {refusal}")

    def _prune(self) -> None:
        """With an odd seed, leaders prune after each step, unless a check needs the markers of leaves."""
        history = self._outcome.history
        if history.seed % 2 and not (self._branches and "revoke" in str(history)):
            self._pruned += sum(map(try_to_prune, self._ledger.machines))

    def _is_calm(self) -> bool:
        return not (self._has_faults or self._ledger.lost)

    def _is_working(self) -> bool:
        routes = self._routes
        if self._has_faults or not routes.all_have_routes():
            return False
        return not (_problem(routes.setting_holds) or _problem(routes.traffic_flows))

    def _attack(self) -> None:
        """A server that knows of an expulsion enforces it at every moment, also right after a restore."""
        for expulsion in self._ledger.expulsions:
            witnesses = [m for m in self._ledger.machines if m in expulsion.witnesses and m.running]
            invariants.keys_stay_out(expulsion, witnesses)
            if expulsion.has_spread:
                datacenters = sorted({server.datacenter for server in witnesses})
                invariants.calls_stay_out(self._ledger, expulsion, datacenters)

    def _note_agreement(self) -> None:
        """A green status promises that all servers agree. From then on, none of them may forget."""
        ledger = self._ledger
        news = [entry for entry in ledger.expulsions if entry.witnesses and not entry.has_spread]
        if self._has_faults or ledger.lost or not (news or len(ledger.primaries) > 1):
            return
        with suppress(AssertionError):
            invariants.status_is_green(ledger)
            self._learn_primary()
            self._federation.sleep(SPREAD_S if news else 0)
            for expulsion in news:
                expulsion.has_spread = True
                expulsion.witnesses = {machine for machine in ledger.machines if machine.is_server}

    def _settle(self) -> None:
        """Repairs the services. If the status is then green, earlier steps excuse nothing any more."""
        ledger = self._ledger
        unsettled = self._circumstances.unsettled
        if self._has_faults or ledger.lost or not unsettled:
            return
        with suppress(AssertionError):
            assert all(machine.units and machine.is_ready() for machine in ledger.machines)
            self._operator.deploy_services()
            self._optional.converge()
            ledger.set_intention()
            invariants.status_is_green(ledger)
            self._note("    settled")
            unsettled.clear()
            self._operator.unheard.clear()
            ledger.mesh_changes += 1
            self._budgets.resume()

    def _learn_primary(self) -> None:
        primary = invariants.agreed_primary(self._ledger)
        if primary != self._federation.primary:  # One of two forced promotions has lost.
            self._ledger.policies = set()
        self._federation.primary = primary
        self._ledger.primaries = {primary}

    def follow_remedies(self) -> None:
        self._note("the faults end")
        self._operator.end_faults()
        remedies = self._operator.remedies
        rounds = 0
        while problem := self._wait_until_healthy():
            status = _problem(invariants.status_is_green, self._ledger)
            before = len(remedies)
            if status and rounds < ROUNDS:
                self._operator.follow_remedies(is_first=not rounds)
            if 0 < rounds < ROUNDS:
                self._operator.enrol_unlisted()
            self._note(f"{problem.splitlines()[0]:.200}; remedies: {remedies[before:]}")
            if rounds and len(remedies) == before:
                assert status, f"the status is green, but {problem}"
                raise AssertionError(f"no remedy helps: {problem}\n{status.removeprefix(problem)}")
            rounds += 1

    def finish(self) -> None:
        """Checks a federation that has healed."""
        self._federation.sleep(SPREAD_S)
        self._budgets.suspend()
        with without_retry():
            if self._writes:
                self.replication.copies_rest()
            invariants.calls_follow(self._ledger, "deny")
            invariants.calls_follow(self._ledger, "allow")
            if self._branches:
                self._branches.attack(is_working=True)
                self._branches.no_secret_has_leaked()  # before thieves present their tokens
            if self._sites:
                self._sites.verify_finally()
            invariants.expelled_stay_out(self._ledger)
            self._clients.read_all()
            self.verify()
            assert_equal_replicas(self._federation)

    def repair_last_links(self) -> None:
        self._note(f"the last links are repaired: {sorted(self._routes.lasting)}")
        self._outcome.lasting = len(self._routes.lasting)
        self._federation.heal()

        def has_returned() -> bool:
            self._routes.traffic_is_direct()
            invariants.status_is_green(self._ledger)
            return True

        self._federation.until(has_returned, RETURN_S)

    def _wait_until_healthy(self) -> str:
        """Returns the problem that remains, or ""."""
        federation = self._federation
        started = self._federation.now
        while True:
            self.verify()
            waited_s = federation.now - started
            if not (problem := _problem(self._check)) or waited_s > HEALING_S:
                return problem
            log.info("not healthy yet: %s", problem)
            federation.sleep(3 + waited_s / 4)

    def _check(self) -> None:
        ledger = self._ledger
        unfinished = self._operator.rebuild()
        disagreement = _problem(self._learn_primary)
        assert not unfinished, f"a runbook fails: {unfinished[0]}"
        assert not disagreement, disagreement
        self._routes.setting_holds()
        invariants.machines_work(ledger)
        invariants.rotation_ends(ledger)
        invariants.writes_survive(ledger)
        invariants.withdrawals_hold(ledger)
        self._operator.remove_withdrawn()
        self._operator.deploy_services()
        self._optional.converge()
        self._optional.shared_keys.copies_agree()
        self.replication.copies_agree()  # The next check writes, and followers apply that later.
        invariants.calls_follow(ledger, "allow")
        invariants.status_is_green(ledger)
