"""`machines devices`."""

from contextlib import suppress

from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, command, connect, err, out_result
from proconsul.cli.enrolment.devices_entry import adoption, hcl_lines
from proconsul.cli.reports import decode_report, only_argument, table
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.domain.enrolment.device_reports import DeviceReport, DeviceState
from proconsul.domain.mesh.config_entries.devices import DEVICES
from proconsul.domain.mesh.device_networks import address_problem
from proconsul.util.address import is_ip
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.errors import ProconsulError
from proconsul.util.listing import some_names
from proconsul.util.printable import plain_text, printable

NOT_ALL_SERVED = 2


@command(
    bool_flag("entry", "Print the site's declared and added devices as one entry."),
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] DATACENTER",
)
def show(parsed: Parsed) -> int:
    """Shows each device of a site's devices entry as served, down, or not served with the reason,
    and the machines that are named to serve them. The exit status is 2 unless all are served.
    It needs operator = "read", and permission to read those machines and their services.

    $ proconsul machines devices factory1

    With -entry, it prints an entry that also has the devices from "proconsul services add -external".
    Once that is written and their machines are named, it adopts them without cutting a call:

    $ proconsul machines devices -entry factory1
    """
    site = only_argument(parsed, "datacenter").lower()
    with error_prefix("Error reading the devices"):
        document = connect(parsed).machine.devices(site=site).raw
    report = decode_report(document, DeviceReport)
    if parsed["entry"]:
        _print_entry(parsed, report)
        return 0
    if not (report.devices or report.networks):
        others = f" There are some for {some_names(report.sites)}." if report.sites else ""
        raise CommandError(printable(f"No devices are declared for {site}.{others}"))
    rows = (
        [row.name, row.address, row.ports, row.state, ",".join(row.nodes), row.reason]
        for row in report.devices
    )
    lines = [*table(["Device", "Address", "Ports", "State", "Machines", "Reason"], rows)]
    lines += (
        printable(describe_networks(f"{site}/{node}", list(networks)))
        for node, networks in report.networks.items()
    )
    out_result(parsed, document, "\n".join(lines))
    return 0 if all(row.state is DeviceState.SERVED for row in report.devices) else NOT_ALL_SERVED


def _print_entry(parsed: Parsed, report: DeviceReport) -> None:
    site = report.datacenter
    with error_prefix("Error reading the entry"):
        present = connect(parsed).config.get(DEVICES, site) or {}
    if not (present or report.added):
        raise CommandError(printable(f"{site} has no devices that this token may read."))
    entry, comments = adoption(site, present, report.added)
    for node in sorted({row.node for row in report.added} - report.networks.keys()):
        grant = f"proconsul machines grant -devices NETWORK {site}/{node}"
        comments.append(plain_text(f"{node} adopts its devices only after: {grant}"))
    out_result(parsed, entry, "\n".join(hcl_lines(entry, comments)))


def warn_of_outsiders(parsed: Parsed, machine: str, networks: list[str]) -> None:
    """Names the declared devices outside a machine's new networks, which have replaced the earlier ones."""
    site, _, node = machine.lower().rpartition("/")
    with suppress(CommandError, ProconsulError):  # The grant itself has succeeded.
        report = decode_report(connect(parsed).machine.devices(site=site).raw, DeviceReport)
        outside = [
            row.name
            for row in report.devices
            if is_ip(row.address) and address_problem(row.address, networks)
        ]
        if outside and node in report.networks:
            remedy = "To keep earlier networks, list them too, with commas"
            err(printable(f"Warning: It does not serve {some_names(outside)}. {remedy}."))


def describe_networks(machine: str, networks: list[str]) -> str:
    """Returns a sentence about the declared devices that a machine may serve."""
    if not networks:
        return f"{machine} may serve no declared devices."
    return f"{machine} may serve its site's declared devices in {', '.join(networks)}."
