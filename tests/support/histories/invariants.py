"""What must hold in a federation. The checks use only public interfaces.

An `AssertionError` is about liveness, for which the runner may wait. A `SafetyViolation` ends the history.

Safety holds at all times:

- The operations of each datacenter are linearizable. A restore counts as a write of its snapshot's values.
  `copies` has the only excuses for a lost write.
- A call that no intention has ever allowed never passes, and calls fail only within the `budgets`.
- After every step, each server that knows of a revocation or a removal refuses the thief.
- A refusal has a known message, and the model knows of a cause for it (`refusals`).

Liveness must come to hold after the faults end:

- All servers name the same primary and epoch. Exactly the servers vote, and a rotation ends.
- Every machine reaches every leader, and has working tokens and DNS.
- Every server has every acknowledged write, unless a restore or a forced promotion gave it up.
- Calls between all datacenters pass, fail within 20 seconds of a denial, and pass again.
- No expelled key or token is accepted. If all copies of an expulsion were lost, the operator repeats it.
- `federation status` is green in every datacenter.

If that is not so after about a minute, the operator carries out the remedies that the status names, up to
five times. A problem that outlasts them, or two minutes of a green status, fails the history. So does an
unexpected exception in an agent. A write that a consistent read lacks, a late denial and an accepted
expelled key get no second attempt.
"""

import re
from collections.abc import Iterable
from itertools import product

from tests.support.histories.ledger import Expulsion, Ledger
from tests.support.simulation.machine import Machine
from tests.support.simulation.safety import require

INTENTION_S = 20
"""How long a changed intention may take to reach all sidecars."""


def agreed_primary(ledger: Ledger) -> str:
    """All servers name the same primary, and no acknowledged promotion was undone."""
    servers = [machine for machine in ledger.machines if machine.is_server]
    views = {server: server.get("/v1/operator/federation/primary?stale") for server in servers}
    beliefs = {
        server: (view["Primary"], view["Epoch"], view["Handover"]) for server, view in views.items()
    }
    primary, epoch, _ = beliefs[servers[0]]
    assert all(own == (primary, epoch, None) for own in beliefs.values()), (
        f"no single primary: {beliefs}"
    )
    require(primary in ledger.primaries, f"the primary went back to {primary}")
    return primary


def machines_work(ledger: Ledger) -> None:
    """Each machine reaches every leader, has working tokens, and votes if it is a server."""
    for machine in ledger.machines:
        is_confined = machine.datacenter in ledger.federation.branches
        for datacenter in [machine.datacenter] if is_confined else ledger.datacenters:
            machine.put(f"/v1/kv/probe?dc={datacenter}")
        assert machine.is_ready(), f"{machine} is not healthy in the catalog"
        found = machine.dig(f"{machine}.node.consul")
        assert found == [machine.address], f"DNS on {machine} gives {found}"
        refused = not machine.http("GET", "/v1/acl/token/self", token=machine.agent.tokens.agent)
        assert not refused, f"the agent token of {machine} is refused"
    for datacenter in ledger.datacenters:
        assert ledger.federation.has_all_voters(datacenter), f"{datacenter} has the wrong voters"


def rotation_ends(ledger: Ledger) -> None:
    status = ledger.federation.server().get("/v1/operator/agent-ca")
    assert status["Phase"] == "stable", f"the rotation waits for {status['Waiting']}"


def writes_survive(ledger: Ledger) -> None:
    """A consistent read has all acknowledged writes at once. Only replicas may lag."""
    for datacenter in ledger.datacenters:
        server = ledger.federation.server(datacenter)
        promised = ledger.keys[datacenter] | ledger.policies
        found = set(server.get("/v1/kv/?keys&consistent"))
        if datacenter == ledger.federation.primary:
            found |= {row["Name"] for row in server.get("/v1/acl/policies?consistent")}
        else:
            found |= ledger.policies
        assert ledger.is_binding(server), f"{server} follows a superseded leader"
        lost = (promised - found) & (ledger.keys[datacenter] | ledger.policies)
        require(not lost, f"{datacenter} has lost the acknowledged writes {sorted(lost)}")
    for server in (machine for machine in ledger.machines if machine.is_server):
        lost = ledger.keys[server.datacenter] - set(server.get("/v1/kv/?keys&stale"))
        assert not lost, f"{server} lacks the acknowledged keys {sorted(lost)}"
        lost = ledger.policies - {row["Name"] for row in server.get("/v1/acl/policies?stale")}
        assert not lost, f"{server} lacks the acknowledged policies {sorted(lost)}"


def calls_follow(ledger: Ledger, action: str) -> None:
    """Sets the intention to "allow" or "deny". The calls between all datacenters follow it in time."""
    ledger.set_intention(action)
    ledger.federation.until(lambda: all_calls_follow(ledger, action), INTENTION_S)


def all_calls_follow(ledger: Ledger, action: str) -> bool:
    """Tries each call once. Returns True, or raises `AssertionError`."""
    for (web, _), (_, api) in product(ledger.services.values(), repeat=2):
        is_right = web.calls(api) == (action == "allow")
        assert is_right, f"{web.label} -> {api.label} does not follow the intention '{action}'"
    for source, passes in ledger.outsiders.items():
        assert passes() == (action == "allow"), f"{source} does not follow '{action}'"
    return True


def keys_stay_out(expulsion: Expulsion, servers: Iterable[Machine]) -> None:
    for thief, server in product(expulsion.thieves, servers):
        breaches = ", ".join(thief.attack(server))
        require(not breaches, f"after `{expulsion.command}`, at {server} a thief {breaches}")


def calls_stay_out(ledger: Ledger, expulsion: Expulsion, datacenters: Iterable[str]) -> None:
    """Sidecars know only the names of datacenters, so this ends when the name is invited again."""
    called = [ledger.services[name][1] for name in datacenters if name in ledger.services]
    called = [api for api in called if api.machine in ledger.machines]  # others get no updates
    if expulsion.datacenter not in ledger.datacenters:
        for web, api in product(expulsion.callers, called):
            if web.calls(api):  # A sidecar whose token a restore has deleted gets no updates.
                token = api.machine.http("GET", "/v1/acl/token/self?stale", token=api.token)
                require(token.status == 403, f"the removed {web.label} calls {api.label}")


def expelled_stay_out(ledger: Ledger) -> None:
    for expulsion in ledger.expulsions:
        keys_stay_out(expulsion, (machine for machine in ledger.machines if machine.is_server))
        calls_stay_out(ledger, expulsion, ledger.datacenters)
        for thief, machine in product(expulsion.thieves, ledger.machines):
            valid = thief.valid_tokens(machine)
            require(
                not valid, f"{machine} accepts the tokens {valid} of the expelled {thief.victim}"
            )


def withdrawals_hold(ledger: Ledger) -> None:
    for (service, witnesses), machine in product(ledger.withdrawn.items(), ledger.machines):
        if witnesses and service.is_accepted_by(machine):
            message = f"{machine} accepts the withdrawn {service.label}"
            require(machine not in witnesses, message)
            raise AssertionError(message)  # The others may not know of it yet.


def status_is_green(ledger: Ledger) -> None:
    """The operator first reviews the conflicts of forced promotions that the status names."""
    for datacenter in ledger.datacenters:
        server = ledger.federation.server(datacenter)
        # The bait for hostile branches is a called service that does not exist.
        status = server.status_without_services()
        for command in sorted(
            set(re.findall(r"federation conflicts -datacenter \w+", status.output))
        ):
            server.run(f"{command} -discard")
        assert status, f"the status of {datacenter} is not green:\n{status.output}"
