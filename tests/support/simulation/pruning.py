"""Makes a leader prune the membership record now, instead of within days."""

from contextlib import suppress
from unittest import mock

from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.pruning import prunable
from proconsul.domain.federation.pruning_round import ROUND_S_MIN
from proconsul.federation.membership import pruning
from proconsul.util.errors import ProconsulError
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.thief import ca_state


def record_of(server: Machine) -> Membership:
    return server_of(server).context.membership.current


def prune(leader: Machine) -> int:
    """Ends two rounds, and returns how many machines the record has lost. Their leaves do not expire."""
    context = server_of(leader).context
    before = context.membership.current.machines.keys()
    with mock.patch.object(pruning, "REVOKED_SERVER_S", 0):
        for _ in range(2):
            leader.wait(pruning.advance(context, ROUND_S_MIN), unit="agent")
    return len(before - context.membership.current.machines.keys())


def try_to_prune(machine: Machine) -> int:
    """Prunes if the machine leads and has anything to prune. A fault may interrupt that."""
    if ca_state(machine) and (context := server_of(machine).context).is_leader:
        with suppress(AssertionError, ProconsulError, TimeoutError):
            if prunable(context.membership.current, context.membership.policy):
                return prune(machine)
    return 0
