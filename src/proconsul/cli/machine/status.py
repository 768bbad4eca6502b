"""`status`: one screen about this machine. A part that cannot be checked counts as a problem."""

import os
import textwrap
from contextlib import suppress
from pathlib import Path

from msgspec import to_builtins

from proconsul.cli.command import (
    JSON_FLAG,
    columnize,
    command,
    connect,
    err,
    out,
    out_result,
    wants_json,
)
from proconsul.cli.federation.site_findings import show_site
from proconsul.cli.machine.support import DIR_FLAG, directory_of, machine_errors
from proconsul.cli.reports import LINE_CHARS
from proconsul.client import AgentAbsentError, ApiError, Client
from proconsul.config.goflags import Parsed
from proconsul.domain.diagnosis.causes.machine import CONFIGURATION_INVALID
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.federation.remedies import Clause
from proconsul.host.installed import Installed, lacks_setup
from proconsul.host.status.advice import advise, federation_details, problems
from proconsul.host.status.diagnosis import diagnose
from proconsul.host.status.observer import findings_reader, observe
from proconsul.host.status.rows import StatusRow
from proconsul.host.status.system import as_running
from proconsul.host.texts import AGENT_FILE, SECRETS_FILE, SOCKETS_FILE
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.errors import ConfigError
from proconsul.util.printable import printable
from proconsul.util.quoting import without_marks


@command(JSON_FLAG, DIR_FLAG, usage="[options] [SITE]", failed=2)
def show(parsed: Parsed) -> int:
    """Shows this machine's roles, leader, certificate, services, sidecars, links and last
    snapshot, and the next step for anything that is wrong. Run it as root. It needs no
    token, and also works while the agent is down. The exit status is 1 if something is
    wrong, and 2 if the machine's files cannot be read.

    $ proconsul status
    $ proconsul status -format json

    A server also shows the called services that have no healthy instance, in the primary
    those of all sites. With the name of a site, it shows that site's own findings instead.

    Only root can read the machine's files. Any other user needs a token, such as that of
    `people add`, and gets the findings of the named site, or of this machine's site.
    Those findings are also shown for an agent without `setup`, such as `agent -dev`.
    """
    directory = directory_of(parsed)
    needs_token = not directory and os.geteuid() != 0
    if needs_token and (client := connect(parsed)).settings.token:
        return show_site(parsed, client, "" if parsed.args else _own_site(client))
    if not directory and lacks_setup():
        with suppress(AgentAbsentError):
            return _show_agent_without_setup(parsed, connect(parsed))
    if needs_token:
        err("==> Without root, this needs CONSUL_HTTP_TOKEN or `proconsul login -type=oidc`.")
    if parsed.args:
        return _show_site(parsed, directory)
    rows = []
    with machine_errors("Error reading this machine"):
        try:
            machine = Installed.load(directory)
        except ConfigError as error:
            with error_prefix(
                "The agent cannot start, or waits for an address. If its address has changed,"
                " run `proconsul setup`",
                ConfigError,
            ):
                machine = Installed.load(directory, AGENT_FILE, SECRETS_FILE, SOCKETS_FILE)
            values = {"error": Clause(without_marks(str(error)))}
            finding = CONFIGURATION_INVALID.found("invalid", values=values)
            rows.append(StatusRow.of("Configuration", finding))
        observed = observe(as_running(machine))
    rows += diagnose(observed)
    advice = advise(observed.machine, rows)
    if wants_json(parsed):
        found = problems(observed.machine, rows)
        out_result(parsed, [_json_row(row, advice, found.get(row)) for row in rows])
    else:
        out(columnize([[_mark(row), printable(row.subject), printable(row.state)] for row in rows]))
        _print_advice(advice)
        if machine.config.server and any(row.finding and row.finding.fault for row in rows):
            out(f"For details, run `{federation_details(observed.machine)}`")
    return int(any(row.is_problem for row in rows))


def _show_agent_without_setup(parsed: Parsed, client: Client) -> int:
    """Shows what an agent reports whose files are unknown. Raises `AgentAbsentError` if none listens."""
    address = client.settings.address
    try:
        config = client.agent.info().config
    except AgentAbsentError:
        raise
    except ApiError as error:
        raise CommandError(
            f"Error querying the agent at {address}: {error}\nSet CONSUL_HTTP_TOKEN, or run"
            " `proconsul login -type=oidc`. If it is from `setup -dir`, pass the same -dir"
        ) from None
    version = config.proconsul_version
    program = f"proconsul {version}" if version else f"Consul {config.version}"
    err(
        printable(f"==> {program} runs at {address}, as {config.node_name} in {config.datacenter}.")
    )
    err("==> Its files, units and certificate are not checked, because `setup` has not run here.")
    return show_site(parsed, client, "" if parsed.args else config.datacenter)


def _own_site(client: Client) -> str:
    """Returns the agent's datacenter. It reads the catalog, because asking the agent needs `agent:read`."""
    with error_prefix("Error querying the site"):
        if nodes := client.catalog.nodes(stale=True):
            return nodes[0].datacenter
    raise UsageError("The token reads no node. Run this as root, or name a site")


def _show_site(parsed: Parsed, directory: Path | None) -> int:
    with machine_errors("Error reading this machine"):
        machine = Installed.load(directory)
    if not machine.config.server:
        raise UsageError(
            "Only a server's own tokens may read the findings of a site. Here, run"
            " `proconsul federation status SITE` with a token"
        )
    return show_site(parsed, findings_reader(machine))


def _json_row(
    row: StatusRow, advice: dict[StatusRow, str], problem: FindingRow | None
) -> dict[str, object]:
    remedy = advice[row] if row.is_problem else ""
    return {
        "Subject": row.subject,
        "State": row.state,
        "Remedy": remedy,
        "Problem": to_builtins(problem),
    }


def _mark(row: StatusRow) -> str:
    return "!" if row.is_problem else "~" if row.finding else " "


def _print_advice(advice: dict[StatusRow, str]) -> None:
    subjects: dict[str, list[str]] = {}
    for row, remedy in advice.items():
        subjects.setdefault(remedy, []).append(without_marks(row.subject))
    if any(row.is_problem for row in advice):
        out("\nWhat to do:")
    else:
        out("\nEverything works, with warnings:" if advice else "\nEverything works.")
    for number, (remedy, names) in enumerate(subjects.items(), 1):
        text = printable(f"{number}. {', '.join(names)}: {' '.join(remedy.split())}")
        out(
            textwrap.fill(
                text,
                LINE_CHARS,
                subsequent_indent="   ",
                break_on_hyphens=False,
                break_long_words=False,
            )
        )
