"""`migrate check`: its flags, and the layout of its report."""

import msgspec

from proconsul.cli.command import (
    CLIENT_FLAGS,
    JSON_FLAG,
    command,
    connect,
    out,
    out_result,
    wants_json,
)
from proconsul.cli.snapshot.keys import DECRYPT_FLAG, read_identities
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.migration.check import check_running, check_saved
from proconsul.migration.findings import Findings
from proconsul.migration.report import MigrationReport, VersionGroup, build_report
from proconsul.util.command_errors import UsageError

_VERDICTS = {
    "safe": (0, "{} is safe."),
    "unsafe": (2, "{} is NOT safe."),
    "incomplete": (3, "{} may NOT be safe, because the check is incomplete."),
}
_NAMES_SHOWN = 5


def _examine(parsed: Parsed) -> Findings:
    paths = [*parsed["config-dir"], *parsed["config-file"]]
    if parsed["snapshot"]:
        return check_saved(
            parsed["snapshot"],
            paths,
            parsed.args,
            agents_checked=parsed["agents-checked"],
            identities=read_identities(parsed),
        )
    return check_running(
        connect(parsed),
        paths,
        parsed.args,
        agent_only=parsed["agent-only"],
        agents_checked=parsed["agents-checked"],
    )


@command(
    string_flag("snapshot", "Check a migration by this snapshot file, instead of a rolling one."),
    DECRYPT_FLAG,
    strings_flag("config-dir", "A configuration directory of one agent. May be repeated."),
    strings_flag("config-file", "A configuration file of that agent. May be repeated."),
    bool_flag(
        "agent-only",
        "Check only this agent. The token must read it, and all nodes and services.",
    ),
    bool_flag("agents-checked", "Confirms that -agent-only has passed on all other agents."),
    JSON_FLAG,
    *CLIENT_FLAGS,
    usage="[options] [-- FLAGS OF THE AGENT]",
)
def check(parsed: Parsed) -> int:
    """Says whether a datacenter of Consul can become proconsul one agent at a time,
    lists what would lose its effect, and prints the steps. It changes nothing.
    Run it on a server, with a token that may do everything:

    $ proconsul migrate check -config-dir /etc/consul.d

    It connects to the servers, to Vault and to the issuers of logins, and runs
    the agent's network checks. Only an agent's own machine has its checks and
    tokens, so run this on each of the others:

    $ proconsul migrate check -agent-only -config-dir /etc/consul.d

    Any version can migrate by snapshot instead. This checks the file, and needs
    no agent:

    $ proconsul migrate check -snapshot backup.snap -config-dir /etc/consul.d

    The exit status is 0 if the migration is safe, 2 if it is not, 3 if something
    could not be checked, and 1 after an error.
    """
    if parsed.args and not parsed.args[0].startswith("-"):
        raise UsageError(
            "Name files with -snapshot and -config-dir. Only the agent's flags may follow --"
        )
    if parsed["snapshot"] and parsed["agent-only"]:
        raise UsageError("-agent-only needs the running agent: leave -snapshot out")
    if parsed["decrypt-with"] and not parsed["snapshot"]:
        raise UsageError("-decrypt-with needs -snapshot")
    findings = _examine(parsed)
    report = build_report(findings)
    if wants_json(parsed):
        out_result(parsed, msgspec.to_builtins(report))
    else:
        _print(report)
        method = "A migration by this snapshot" if parsed["snapshot"] else "A rolling migration"
        subject = "Replacing this agent" if parsed["agent-only"] else method
        out(_VERDICTS[report.verdict][1].format(subject))
        if parsed["snapshot"] and findings.config is None:
            out("This covers only the snapshot, and no agent's configuration.")
        elif parsed["agent-only"]:
            out("This covers only this agent, and not the datacenter's state.")
        elif findings.other_agents and not parsed["agents-checked"]:
            names = _some(findings.other_agents)
            out(f"This does not cover the files and tokens of {names}: use -agent-only there.")
    return _VERDICTS[findings.verdict][0]


def _print(report: MigrationReport) -> None:
    sections = {
        "Versions": list(map(_version_line, report.versions)),
        "Features that proconsul lacks": [
            "\n    ".join([row.feature, *map(_printable, row.entries)])
            for row in report.missing_features
        ],
        "Obstacles": list(map(_printable, report.obstacles)),
        "Unchecked": list(map(_printable, report.unchecked)),
        "Warnings": list(map(_printable, report.warnings)),
        "Differences that this cluster would notice (docs/reference/divergence.md)": [
            f"{row.difference}\n    {_some(row.entries)}" for row in report.differences
        ],
        "Steps (docs/how-to/migrating.md)": [
            f"{n}. {step}" for n, step in enumerate(report.steps, 1)
        ],
    }
    for title, lines in sections.items():
        if lines:
            out("\n  ".join([title, *lines]) + "\n")


def _version_line(row: VersionGroup) -> str:
    return _printable(f"{row.version} ({row.support}) as {row.role}: {_some(row.members)}")


def _some(names: list[str]) -> str:
    more = len(names[_NAMES_SHOWN:])
    return _printable(", ".join(names[:_NAMES_SHOWN])) + (f" and {more} more" if more else "")


def _printable(line: str) -> str:
    """Names come from the cluster's users, and must not control the terminal."""
    return line if line.isprintable() else ascii(line)
