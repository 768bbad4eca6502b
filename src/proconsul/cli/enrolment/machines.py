"""The `machines` commands."""

import time
from collections.abc import Callable, Iterator
from functools import partial
from textwrap import fill
from typing import Any

from proconsul.cli import arrival
from proconsul.cli.command import (
    API_FLAGS,
    CLIENT_FLAGS,
    JSON_FLAG,
    command,
    connect,
    out,
    out_result,
    wants_json,
)
from proconsul.cli.enrolment.devices import describe_networks, warn_of_outsiders
from proconsul.cli.reports import decode_report, numbered, only_argument, table
from proconsul.client import ApiError
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.domain.federation.machines import (
    KEY_CHARS,
    MachineContact,
    MachineList,
    MachineSummary,
    RevocationReport,
)
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.printable import printable

POLL_S = 1.0
RESPONSE_S = 10.0
"""How long a revocation is repeated while it gets no response."""
_BRANCH_FLAG = bool_flag("branch", "The first argument is a branch, and not a machine.")
_DETAILED_FLAG = bool_flag("detailed", "Also show the Python and the OpenSSL that each agent runs.")
_KEEP_FLAG = bool_flag(
    "keep-connections", "Close no open connections, because the machine is not stolen."
)
_GRANT_USAGE = "[options] [DATACENTER/]NODE SERVICE...\n[options] -branch BRANCH SERVICE..."
_REVOKE_FLAGS = (
    bool_flag("dry-run", "Print the report, and change nothing."),
    bool_flag(
        "force", "Revoke it even if its datacenter loses its quorum, last server or last gateway."
    ),
    bool_flag("keep-invitation", "Leave the invitation open with which the machine joined."),
    _KEEP_FLAG,
    string_flag("key", "The beginning of its key. It selects among machines of the same name."),
    arrival.WAIT_FLAG,
    JSON_FLAG,
    *API_FLAGS,
)


@command(_DETAILED_FLAG, JSON_FLAG, *API_FLAGS)
def list_all(parsed: Parsed) -> None:
    """Lists the enrolled machines of all datacenters, including those that were revoked, replaced,
    retired or removed in the last days. With -stale, it works without a leader. It needs
    operator = "read", and node:read for the address, version and last contact, which come from
    the gossip of each datacenter. "Restart" says what is installed but not yet in use: a
    release or settings, for which the agent has to restart, or an Envoy.

    $ proconsul machines list
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    with error_prefix("Error listing machines"):
        document = connect(parsed).machine.list(contacts=True).raw
    listed = decode_report(document, MachineList)
    if not listed.managed:
        raise CommandError(
            "Machines are listed only with agent_ca.enabled, which `proconsul setup` writes for a new"
            " federation. `proconsul members` shows the agents."
        )
    if wants_json(parsed):
        out_result(parsed, document)
    else:
        head = [
            "Datacenter",
            "Node",
            "Roles",
            "State",
            "Address",
            "Version",
            "Restart",
            "Last contact",
            "Key",
            "Invitation",
            "Enrolled",
            "Ended",
            "Services",
        ]
        head += ["Python", "OpenSSL"] * parsed["detailed"]
        rows = (_cells(row)[: len(head)] for row in listed.machines)
        out("".join(table(head, rows)) or "No machine is listed.")
        for branch, services in listed.branch_services.items():
            out(_describe_names(branch, services, is_branch=True))


def _cells(row: MachineSummary) -> list[str]:
    roles = ",".join(row.roles)
    keys = ",".join(key[:KEY_CHARS] for key in row.keys)
    contact = row.contact or MachineContact("")
    since = f" since {contact.last_seen}" if contact.last_seen else ""
    return [
        row.datacenter,
        row.node,
        roles,
        row.state,
        contact.address,
        contact.version,
        "" if contact.restart is None else ",".join(contact.restart) or "no",
        contact.status.replace("-", " ") + since,
        keys,
        row.invitation,
        row.enrolled,
        row.revoked,
        ",".join(row.services),
        contact.python,
        contact.openssl,
    ]


@command(
    JSON_FLAG,
    _BRANCH_FLAG,
    string_flag(
        "devices", "The networks in which it serves declared devices, separated by commas."
    ),
    arrival.WAIT_FLAG,
    *CLIENT_FLAGS,
    usage=f"{_GRANT_USAGE}\n[options] -devices NETWORKS [DATACENTER/]NODE",
)
def grant(parsed: Parsed) -> int:
    """Lets root on a machine run "proconsul services add" for these names. With -branch,
    it instead lets calls for these names fail over to a branch. With -devices, the machine serves
    the devices entry of its site within these networks, which replace its earlier ones.
    It needs acl = "write".

    $ proconsul machines grant dc2/app7 api billing
    $ proconsul machines grant -branch plant2 labels
    $ proconsul machines grant -devices 192.168.1.0/24 factory1/box
    """
    if "devices" in parsed.given:
        node = _only_machine(parsed)
        with error_prefix("Error naming the machine", ApiError):
            networks = connect(parsed).machine.grant_devices(node=node, networks=parsed["devices"])
        return _conclude_devices(parsed, node, networks)
    if "wait" in parsed.given:
        raise UsageError("-wait needs -devices")
    node, services = _names(parsed)
    with error_prefix("Error granting names", ApiError):
        names = connect(parsed).machine.grant_services(
            node=node, services=services, branch=parsed["branch"]
        )
    text = _describe_names(node, names, is_branch=parsed["branch"])
    out_result(parsed, _document(parsed, node, names), text)
    return 0


def _only_machine(parsed: Parsed) -> str:
    if parsed.given.keys() & {"branch", "keep-connections"} or len(parsed.args) != 1:
        raise UsageError("With -devices, name only one machine, as DATACENTER/NODE")
    return parsed.args[0]


def _conclude_devices(parsed: Parsed, node: str, networks: list[str]) -> int:
    out(describe_networks(node, networks))
    if networks:
        warn_of_outsiders(parsed, node, networks)
    document = {"Node": node, "Networks": networks}
    return arrival.conclude(parsed, connect(parsed), arrival.MEMBERSHIP, document)


@command(
    JSON_FLAG,
    _BRANCH_FLAG,
    bool_flag("devices", "The machine no longer serves any declared device."),
    _KEEP_FLAG,
    arrival.WAIT_FLAG,
    *CLIENT_FLAGS,
    usage=f"{_GRANT_USAGE}\n[options] -devices [DATACENTER/]NODE",
)
def withdraw(parsed: Parsed) -> int:
    """Revokes a machine's tokens and certificates for these services, and takes its instances out of
    the catalog. It closes the open connections from these services, and to them in the machine's
    datacenter, also those of other machines. With -branch, it instead ends the failover to a branch.
    A declared device stays withdrawn from the machine until you grant its name. It needs acl = "write".

    $ proconsul machines withdraw dc2/app7 billing
    $ proconsul machines withdraw -devices factory1/box
    """
    if parsed["devices"]:
        node = _only_machine(parsed)
        with error_prefix("Error withdrawing the devices", ApiError):
            networks = connect(parsed).machine.withdraw_devices(node=node)
        return _conclude_devices(parsed, node, networks)
    node, services = _names(parsed)
    client = connect(parsed)
    with error_prefix("Error withdrawing names", ApiError):
        names = client.machine.withdraw_services(
            node=node,
            services=services,
            branch=parsed["branch"],
            keep_connections=parsed["keep-connections"],
        )
    out(_describe_names(node, names, is_branch=parsed["branch"]))
    if not parsed["branch"]:
        _describe_withdrawal(services, cuts=not parsed["keep-connections"])
    return arrival.conclude(parsed, client, arrival.MEMBERSHIP, _document(parsed, node, names))


def _describe_withdrawal(services: str, *, cuts: bool) -> None:
    out(f"Our proxies refuse its certificates for {services} wherever this change has arrived.")
    if cuts:
        out(
            f"Open connections from {services} are closed, also those of other machines and those that a"
            " wildcard allows. If the machine is in a branch, all connections from there to other"
            " datacenters are closed, too."
        )
        out(f"Callers also close their connections to {services} in its datacenter.")
    else:
        out("Open connections stay. To close them, repeat this without -keep-connections.")


def _names(parsed: Parsed) -> tuple[str, str]:
    if len(parsed.args) < 2:
        raise UsageError("Name the machine, and then its service names")
    return parsed.args[0], ",".join(parsed.args[1:])


def _document(parsed: Parsed, node: str, services: list[str]) -> dict[str, Any]:
    return {"Branch" if parsed["branch"] else "Node": node, "Services": services}


def _describe_names(node: str, services: list[str], *, is_branch: bool) -> str:
    names = ", ".join(services) or "no service"
    return (
        f"Calls may fail over to {node} for {names}." if is_branch else f"{node} may run {names}."
    )


@command(*_REVOKE_FLAGS, usage="[options] [DATACENTER/]NODE")
def revoke(parsed: Parsed) -> int:
    """Ends the RPCs, tokens and mesh calls of a stolen or retired machine, and closes its
    invitation. The report lists the shared secrets that it still knows. Run it on another machine,
    in any datacenter that has a leader. The exit status is 2 if a datacenter has not confirmed.
    Only -wait counts the often offline ones, too. It needs operator = "write" and acl = "write".

    $ proconsul machines revoke dc2/web7
    """
    name = only_argument(parsed, "machine")
    arrival.refuse_with_dry_run(parsed)
    send = partial(
        connect(parsed).machine.revoke,
        node=name,
        force=parsed["force"],
        keep_invitation=parsed["keep-invitation"],
        keep_connections=parsed["keep-connections"],
        dry_run=parsed["dry-run"],
    )
    began = time.monotonic()
    with error_prefix(f"Error revoking {name}"):
        document = _until_response(lambda: send(key=parsed["key"]).raw)
    report = decode_report(document, RevocationReport)
    assert report.machine is not None
    text = "\n".join(_lines(report, report.machine, parsed))
    if parsed["dry-run"]:
        out_result(parsed, document, text)
        return 0
    key = report.machine.keys[0]  # never a successor
    status = arrival.conclude_repeatable(
        parsed, document, text, lambda: send(key=key).raw, began=began
    )
    if not document["Unconfirmed"]:
        return status
    keep = " -keep-invitation" * parsed["keep-invitation"]
    keep += " -keep-connections" * parsed["keep-connections"]
    name = printable(f"{report.machine.datacenter}/{report.machine.node}")
    out("They follow at the next contact. To check that, or to revoke it there now, run:")
    out(f"     $ proconsul machines revoke{keep} -key {key[:KEY_CHARS]} {name}")
    return arrival.NOT_ARRIVED


def _until_response(send: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    """Repeats the request, because a response is lost if it passes the revoked server."""
    deadline = time.monotonic() + RESPONSE_S
    while True:
        try:
            return send()
        except ApiError as error:
            if error.status < 500:
                raise
            if time.monotonic() >= deadline:
                raise CommandError(
                    f"{error}\nIt may have been revoked nevertheless. Repeat this on another machine."
                ) from None
        time.sleep(POLL_S)


def _lines(report: RevocationReport, machine: MachineSummary, parsed: Parsed) -> Iterator[str]:
    is_done = not parsed["dry-run"]
    name = printable(f"{machine.datacenter}/{machine.node}")
    key = machine.keys[0][:KEY_CHARS]
    verb = "Revoked" if is_done else "This would revoke"
    yield f"{verb} {name} ({' and '.join(machine.roles)}, key {key}) and its tokens."
    if report.closed_invitation:
        yield f"{verb} the invitation {report.closed_invitation}, with which it joined."
    if report.connections:
        yield fill(printable(report.connections), 100, break_on_hyphens=False)
    yield "\nErase the machine. If you cannot trust that, it keeps:"
    yield from numbered(report.exposures)
    if not is_done:
        yield "\nNothing was changed."
