"""Orders the remedies of `status`, and words them for root on this machine. There is no I/O here.

Declared remedies assume systemd and a management token. Most machines have no such token, so each command
either gets the options with which it works here, or a sentence says where to run it.
"""

import re
import shlex
from collections.abc import Sequence
from copy import replace

from proconsul.domain.diagnosis.findings import ASK_WITH_GLOBAL_TOKEN, Finding, FindingRow
from proconsul.domain.diagnosis.ordering import root_causes_first
from proconsul.domain.enrolment.machines import SERVER
from proconsul.domain.federation.remedies import (
    AT_CENTRE,
    Action,
    Remedy,
    Step,
    look_from_here,
    remedy_text,
)
from proconsul.host import texts
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.host.status.observations import LocalMachine
from proconsul.host.status.rows import StatusRow
from proconsul.util.defaults import MANAGEMENT_TOKEN_FILE

_ROOT_COMMAND = re.compile(
    r"proconsul (status|setup|services (add|remove|restore|undrain)|maint -disable"
    r"|(acl|operator raft) recover)\b"
)
"""These commands take `-dir`, and find their tokens in the machine's files."""
_UNPRIVILEGED = ("proconsul tls cert", "proconsul connect envoy")
_WITHOUT_UNITS = {"systemctl": "start it", "journalctl": "read its log"}


def advise(machine: LocalMachine, rows: Sequence[StatusRow]) -> dict[StatusRow, str]:
    """Returns the advice for each row with a finding, in the order in which to follow it.

    A consequence gets the advice of its root cause.
    """
    return {row: remedy_on(machine, remedy) for row, remedy in _remedies(rows).items()}


def problems(machine: LocalMachine, rows: Sequence[StatusRow]) -> dict[StatusRow, FindingRow]:
    """Returns the JSON form of each row's finding, with the steps of its root cause for this machine."""
    return {
        row: FindingRow.of(row.finding).with_steps(tuple(_adapt(machine, step) for step in remedy))
        for row, remedy in _remedies(rows).items()
        if row.finding
    }


def _remedies(rows: Sequence[StatusRow]) -> dict[StatusRow, Remedy]:
    ranked = root_causes_first(row.finding for row in rows if row.finding)
    return {
        row: _remedy_of(root or finding)
        for finding, root in ranked
        for row in rows
        if row.finding == finding
    }


def _remedy_of(finding: Finding) -> Remedy:
    """If the machine's token may not read a finding, names another command, since `status` takes no token."""
    if finding.remedy == ASK_WITH_GLOBAL_TOKEN and finding.datacenter:
        return look_from_here(finding.datacenter)
    return finding.remedy


def remedy_on(machine: LocalMachine, remedy: Remedy) -> str:
    """Returns the text of a remedy for an operator who has only the tokens of this machine."""
    steps = tuple(_adapt(machine, step) for step in remedy)
    text = remedy_text(steps)
    ours = " ".join(
        step.what for step in steps if not (step.peer or step.note.startswith(AT_CENTRE))
    )
    privileged = [
        command for command in re.findall("`(proconsul [^`]*)`", ours) if _needs_token(command)
    ]
    if not privileged or (machine.has_management_token and not machine.directory):
        return text
    name = " ".join(privileged[0].split()[1:3])
    if machine.has_management_token:
        options = " ".join(_connection(machine, MANAGEMENT_TOKEN_FILE))
        return f"{text}. On this machine, `{name}` needs {options}"
    return f"{text}. `{name}` needs the management token, which this machine does not have"


def explain_call(machine: LocalMachine, caller: Definition, upstream: DeclaredUpstream) -> Remedy:
    """Returns the remedy that runs `mesh why` here. The caller's own token may read all that it needs."""
    options = _connection(machine, texts.SERVICE_TOKEN_PREFIX + caller.id)
    argv = ("proconsul", "mesh", "why", *options, caller.name, upstream.label)
    return (Step(Action.RUN, machine.datacenter, (machine.node,), argv),)


def federation_details(machine: LocalMachine) -> str:
    """Returns the command that shows the whole report on a server, even while no token can be checked."""
    return shlex.join(
        ("proconsul", "federation", "status", *_connection(machine, texts.RECOVERY_TOKEN_FILE))
    )


def _connection(machine: LocalMachine, token_file: str) -> tuple[str, ...]:
    address = ("-http-addr", machine.http_url) if machine.directory else ()
    return (*address, "-token-file", str(machine.folder / token_file))


def _needs_token(command: str) -> bool:
    return not (
        _ROOT_COMMAND.match(command)
        or command.startswith(_UNPRIVILEGED)
        or " -token-file " in command
    )


def _adapt(machine: LocalMachine, step: Step) -> Step:
    if step.peer or step.namespace:
        return step
    if step.action == Action.DIAGNOSE:
        if step.datacenter == machine.datacenter and SERVER in machine.roles:
            argv = tuple(shlex.split(federation_details(machine)))
            return replace(step, action=Action.RUN, nodes=(machine.node,), argv=argv)
        # On another machine, this shows the same findings, and needs no token.
        return replace(step, action=Action.RUN, argv=("proconsul", "status"))
    argv = step.argv
    if not argv or step.nodes != (machine.node,) or step.datacenter != machine.datacenter:
        return step
    if argv[0] in _WITHOUT_UNITS and not machine.has_units:
        return replace(step, action=Action.INVESTIGATE, argv=(), note=_WITHOUT_UNITS[argv[0]])
    match argv:
        case ("proconsul", "services", "add", name, *_, "-id", instance) if instance == name:
            argv = argv[:-2]
    if machine.directory and _ROOT_COMMAND.match(" ".join(argv)):
        argv = (*argv, "-dir", str(machine.directory))
    return replace(step, argv=argv)
