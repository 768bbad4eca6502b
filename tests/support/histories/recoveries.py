"""Restores and recoveries of a quorum, with what each means for the acknowledged writes."""

import json
import logging
from contextlib import suppress
from typing import Any

from tests.support.histories.copies import raft_of, voters_of
from tests.support.histories.ledger import Ledger
from tests.support.histories.registers import values_in
from tests.support.simulation.machine import Machine

log = logging.getLogger("proconsul.simulation")

ELECTION_S = 30
"""How long the operator waits for a leader."""


def restore(ledger: Ledger, server: Machine, age: int, token: str | None = None) -> None:
    snapshot = ledger.rewind(server.datacenter, age)
    with ledger.registers[server.datacenter].restoring(values_in(snapshot.path)):
        server.run(f"snapshot restore -access=restore {snapshot.path}", token=token)
        assert ledger.is_binding(server), "a superseded server was restored"
    ledger.keys[server.datacenter] = set(snapshot.keys)


def recover_quorum(ledger: Ledger, server: Machine, *, by_command: bool) -> None:
    """Follows docs/how-to/runbooks/lost-quorum.md with one survivor."""
    server.power_on()
    if by_command:
        ledger.federation.sleep(10)  # until it has noticed that the leader is gone
        result = server.as_root("operator raft recover")
        assert result, result.output
    else:
        _write_peers([server])
        server.restart()
    ledger.copies[server.datacenter].give_up_all_but(server)
    _wait_for_leader(server)


def recover_together(ledger: Ledger, survivors: list[Machine]) -> None:
    """Follows raft/peers.info. No write may be lost that one of the survivors has."""
    copies = ledger.copies[survivors[0].datacenter]
    for server in survivors:
        server.power_off()
    _write_peers(survivors)
    holders = copies.holders & {*survivors}
    copies.give_up_all_but(max(survivors, key=lambda server: server in holders))
    copies.holders |= holders
    for server in survivors:
        copies.superseded.pop(server, None)
        server.power_on()
    _wait_for_leader(survivors[0])


def _write_peers(survivors: list[Machine]) -> None:
    peers = [
        {"id": (server.data / "node-id").read_text(), "address": f"{server.address}:8300"}
        for server in survivors
    ]
    for server in survivors:
        (server.data / "raft/peers.json").write_text(json.dumps(peers))


def regain_quorum(ledger: Ledger, datacenter: str) -> None:
    """Gives up servers only if half of the voters are gone or have lost writes, and one has lost all.

    All else must heal by itself.
    """
    copies = ledger.copies[datacenter]
    servers = ledger.federation.servers(datacenter)
    if datacenter in ledger.lost or ledger.starting_empty & {*servers}:
        return
    logs = filter(None, map(raft_of, copies.file_copies))
    have_logs = copies.emptied.isdisjoint(servers) and all(log.last_index for log in logs)
    if have_logs and not any(
        _lacks_voters(server, servers, copies.file_copies) for server in servers
    ):
        return
    ledger.federation.sleep(3)
    _recover_from_best(ledger, datacenter)


def _recover_from_best(ledger: Ledger, datacenter: str) -> None:
    """Recovers from the longest log unless a leader appears. Without any log, the datacenter is lost."""
    copies = ledger.copies[datacenter]
    servers = ledger.federation.servers(datacenter)
    intact = [server for server in servers if server not in copies.emptied and raft_of(server)]
    intact = [server for server in intact if raft_of(server).last_index]
    if not intact:
        ledger.lost[datacenter] = 0
        return
    best = max(intact, key=lambda server: (server in copies.holders, raft_of(server).last_index))
    if len(_voters_among(intact, best) - copies.file_copies) > voters_of(best) / 2:
        return
    with suppress(AssertionError):
        _wait_for_leader(best)
        return
    if raft_of(best) and raft_of(best).last_index:
        recover_quorum(ledger, best, by_command=False)
    else:  # It has set its data aside while the operator waited.
        _recover_from_best(ledger, datacenter)


def _voters_among(machines: list[Machine], server: Machine) -> set[Machine]:
    listed = raft_of(server).stats()["latest_configuration"]
    files = {machine: machine.data / "node-id" for machine in machines}
    return {
        m for m, file in files.items() if file.exists() and f"Voter ID:{file.read_text()}" in listed
    }


def _lacks_voters(server: Machine, members: list[Machine], copied: set[Machine]) -> bool:
    """Returns True if a voter in this server's log is gone, and the intact ones are no majority."""
    if not (raft_of(server) and voters_of(server)):
        return False
    remaining = _voters_among(members, server)
    return len(remaining) < voters_of(server) and 2 * len(remaining - copied) <= voters_of(server)


def diagnose(ledger: Ledger, datacenter: str) -> list[Any]:
    """Returns the distinct steps in a datacenter's status, from a server with a leader if there is one."""
    federation = ledger.federation
    leaders = {m: m.http("GET", "/v1/status/leader") for m in federation.servers(datacenter)}
    led = (server for server, response in leaders.items() if response and response.json())
    server = next(led, None) or federation.server(datacenter)
    federation.preferred[datacenter] = server
    token = (server.config / "tokens/recovery").read_text().strip()
    steps = []
    findings = server.get("/v1/internal/federation-status", token)["Findings"]
    for remedy in (row["Steps"] for row in findings if row["Cause"] != "offline"):
        log.info("%s advises: %s", server, [[*filter(None, step.values())] for step in remedy])
        steps += [step for step in remedy if step not in steps]
    return steps


def roots_of(machine: Machine) -> str:
    return (machine.data / "tls/ca.pem").read_text()


def readmit(ledger: Ledger, steps: list[Any]) -> list[str]:
    """Carries out the status's remedy for one datacenter that has old disks. Returns the commands."""
    federation = ledger.federation
    for step in steps:
        words = step["Argv"][1:]
        successor = step["Datacenter"]
        if (
            "-skip" not in words
            or words[-1] in ledger.skipped
            or not is_stranded(ledger, words[-1])
        ):
            continue
        with suppress(AssertionError):
            if successor:  # The step before this one promotes it.
                ledger.primaries.add(successor)
                ledger.policies = set()
                federation.promote(successor, force=True)
            federation.server().run(" ".join(words))
            ledger.rotations += 1
            ledger.skipped.add(words[-1])
            return [" ".join(words)]
    return []


def is_stranded(ledger: Ledger, datacenter: str) -> bool:
    """Returns True if a server with a disk from before a rotation has not caught up with the others.

    It may have rotated on its own since.
    """
    servers = {machine for machine in ledger.machines if machine.is_server and machine.units}
    own = {server for server in servers if server.datacenter == datacenter}
    elsewhere = {*map(roots_of, servers - own)}
    return any(elsewhere - {roots_of(server)} for server in own & ledger.missed_rotation)


def _wait_for_leader(server: Machine) -> None:
    def has_leader() -> bool:
        return bool(server.get("/v1/status/leader"))

    server.federation.until(has_leader, ELECTION_S)
