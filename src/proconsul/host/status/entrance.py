"""Observes the SSH entrance and the old SSH accounts, and shows them as rows of `status`."""

from collections.abc import Iterator

from proconsul.domain.diagnosis.causes import machine as causes
from proconsul.domain.diagnosis.findings import Finding
from proconsul.host import texts
from proconsul.host.entrance.probe import (
    EntranceProbe,
    RefusedEntranceError,
    SilentEntranceError,
    probe_entrance,
)
from proconsul.host.installed import Installed
from proconsul.host.ssh_accounts import ending
from proconsul.host.ssh_accounts.account import accounts_of
from proconsul.host.status.observations import LocalMachine, ObservedEntrance, Unobserved
from proconsul.host.status.rows import StatusRow
from proconsul.util.command_errors import CommandError
from proconsul.util.listing import some_names

_SUBJECT = "SSH entrance"


def observe_entrance(machine: Installed) -> ObservedEntrance:
    """Returns the state of the entrance, if the machine has that role, and of any old accounts."""
    accounts = accounts_of(machine.directory, machine.config.ports.http)
    port = machine.stamp.ssh_port if machine.stamp else 0
    probe: EntranceProbe | CommandError | OSError | None
    try:
        probe = probe_entrance(machine, port) if port else None
    except (CommandError, OSError) as error:
        probe = error
    return ObservedEntrance(
        probe=probe,
        old_accounts=[account.user for account in accounts],
        usable_accounts=[account.user for account in accounts if ending.is_usable(account)],
    )


def entrance_rows(machine: LocalMachine, entrance: ObservedEntrance) -> Iterator[StatusRow]:
    """Locked accounts are tolerated, because their takeover must wait until the upgrade is complete."""
    if isinstance(probe := entrance.probe, EntranceProbe):
        people = "1 person has" if probe.people == 1 else f"{probe.people} people have"
        yield StatusRow(
            _SUBJECT, f"at port {probe.port}, host key {probe.fingerprint}, {people} valid keys"
        )
    elif probe:
        yield _fault_row(machine, probe)
    if entrance.usable_accounts:
        state = f"{some_names(entrance.usable_accounts)} can still use sshd"
        yield StatusRow.of("SSH accounts", machine.found(causes.SSH_ACCOUNTS_OPEN, state))
    elif entrance.old_accounts:
        state = (
            f"locked, and not taken over by the SSH entrance: {some_names(entrance.old_accounts)}"
        )
        finding = machine.found(causes.SSH_ACCOUNTS_LOCKED, state)
        yield StatusRow("SSH accounts", state, finding, is_tolerated=True)


def entrance_finding(machine: LocalMachine, entrance: ObservedEntrance) -> Finding | None:
    """Returns why the entrance is not known to work. It is None on a machine without one, too."""
    probe = entrance.probe
    return _fault_row(machine, probe).finding if isinstance(probe, Exception) else None


def _fault_row(machine: LocalMachine, error: CommandError | OSError) -> StatusRow:
    match error:
        case SilentEntranceError():
            finding = machine.found(causes.ENTRANCE_SILENT, str(error), unit=texts.SSH_UNIT)
        case RefusedEntranceError():
            finding = machine.found(causes.ENTRANCE_REFUSED, str(error), unit=texts.AGENT_UNIT)
        case _:
            return StatusRow.unchecked(_SUBJECT, machine, Unobserved(str(error)))
    return StatusRow.of(_SUBJECT, finding)
