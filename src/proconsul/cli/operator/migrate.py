"""`migrate check`: its flags, its report, and the steps of docs/how-to/migrating.md in short."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable
from typing import Any

from proconsul.cli.command import CLIENT_FLAGS, FORMAT_FLAG, command, connect, out, wants_json
from proconsul.compat.releases import Support
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.migration.differences import check_differences
from proconsul.migration.findings import Findings
from proconsul.migration.handshakes import check_handshakes
from proconsul.migration.peerings import check_peerings
from proconsul.migration.running import check_agent, check_servers
from proconsul.raft.snapshot_archive import ArchiveError
from proconsul.util.command_errors import UsageError, error_prefix

_VERDICTS = {
    "safe": (0, "A rolling migration is safe."),
    "unsafe": (2, "A rolling migration is NOT safe."),
    "incomplete": (3, "The check is incomplete, so a rolling migration may NOT be safe."),
}
_NAMES_SHOWN = 5


def _examine(parsed: Parsed) -> Findings:
    findings = Findings()
    flags = list(parsed.args)
    paths = [*parsed["config-dir"], *parsed["config-file"]]
    with error_prefix("Error reading the configuration", OSError):
        if parsed["snapshot"]:
            findings.check_configuration(paths, flags, {})
        else:
            check_agent(findings, connect(parsed), paths, flags, agent_only=parsed["agent-only"])
    with error_prefix("Error reading the snapshot", ArchiveError, OSError):
        if parsed["snapshot"]:
            with open(parsed["snapshot"], "rb") as archive:
                findings.check_snapshot(archive)
            findings.warnings.append(
                "A snapshot shows neither the servers' health nor the versions of all agents and datacenters"
            )
        elif not parsed["agent-only"]:
            check_servers(findings, connect(parsed))
    findings.check_versions()
    findings.check_other_agents(are_checked=parsed["agents-checked"])
    check_peerings(findings)
    check_differences(findings)
    asyncio.run(check_handshakes(findings))
    return findings


@command(
    string_flag("snapshot", "A snapshot file to check instead of the running datacenter."),
    strings_flag("config-dir", "A configuration directory of one agent. May be repeated."),
    strings_flag("config-file", "A configuration file of that agent. May be repeated."),
    bool_flag(
        "agent-only",
        "Check only this agent. The token must read it, and all nodes and services.",
    ),
    bool_flag("agents-checked", "Confirms that -agent-only has passed on all other agents."),
    FORMAT_FLAG,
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

    With a snapshot, no agent is needed:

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
    as_json = wants_json(parsed)
    findings = _examine(parsed)
    report = _report(findings)
    if as_json:
        out(json.dumps(report, indent=4))
    else:
        _print(report)
        if parsed["agent-only"]:
            out("This covers only this agent, and not the datacenter's state.")
        elif findings.other_agents and not parsed["agents-checked"]:
            names = _some(findings.other_agents)
            out(f"This does not cover the files and tokens of {names}: use -agent-only there.")
    return _VERDICTS[findings.verdict][0]


def _report(findings: Findings) -> dict[str, Any]:
    versions: dict[tuple[str, str, Support], list[str]] = {}
    for member in findings.members:
        versions.setdefault((member.version, member.role, member.support), []).append(member.name)
    return {
        "Verdict": findings.verdict,
        "Versions": [
            {"Version": version, "Role": role, "Support": support, "Members": sorted(names)}
            for (version, role, support), names in sorted(versions.items())
        ],
        "MissingFeatures": [
            {"Feature": feature, "Entries": sorted(entries)}
            for feature, entries in sorted(findings.missing.items())
        ],
        "Obstacles": findings.obstacles,
        "Unchecked": findings.unchecked,
        "Warnings": findings.warnings,
        "Differences": [
            {"Difference": title, "Entries": entries}
            for title, entries in findings.differences.items()
        ],
        "OtherAgents": findings.other_agents,
        "Steps": list(_steps(findings)),
    }


def _steps(findings: Findings) -> Iterable[str]:
    if any(server.support is Support.REFUSED for server in findings.consul_servers):
        yield "Build a new datacenter with `proconsul setup`"
        yield "Copy keys, config entries, policies and tokens to it"
        yield "Move one machine after the other"
        return
    if findings.verdict != "safe":
        yield "Resolve what is reported, and run this check again"
    yield "Run `proconsul migrate check -agent-only -config-dir DIRECTORY` on every other agent"
    yield "Run `consul snapshot save before-migration.snap`"
    if sum(member.role == "server" for member in findings.members) == 1:
        yield (
            "Start proconsul as a second server, without bootstrap and bootstrap_expect. "
            "Add it to retry_join of all agents, and to retry_join_wan in other datacenters"
        )
        yield (
            "Once it votes, run `consul leave` on the old one. That removes the old one's own services: "
            "start proconsul there as a client, with the same data directory"
        )
    else:
        yield (
            "On one server after the other, the leader last: run `consul leave`, start `proconsul agent` "
            "with the same configuration and data directory, and wait until it votes"
        )
    yield (
        "On each client, those of mesh gateways last: stop Consul, which ends its locks, and start "
        "`proconsul agent`"
    )
    yield "Replace each older Envoy right after its agent, with `proconsul connect envoy`"
    if any(member.role == "remote server" for member in findings.members):
        yield "Run `proconsul federation status`, and then this check in the next datacenter"


def _print(report: dict[str, Any]) -> None:
    sections = {
        "Versions": list(map(_version_line, report["Versions"])),
        "Features that proconsul lacks": [
            "\n    ".join([row["Feature"], *map(_printable, row["Entries"])])
            for row in report["MissingFeatures"]
        ],
        **{
            key: list(map(_printable, report[key]))
            for key in ("Obstacles", "Unchecked", "Warnings")
        },
        "Differences that this cluster would notice (docs/reference/divergence.md)": [
            f"{row['Difference']}\n    {_some(row['Entries'])}" for row in report["Differences"]
        ],
        "Steps (docs/how-to/migrating.md)": [
            f"{n}. {step}" for n, step in enumerate(report["Steps"], 1)
        ],
    }
    for title, lines in sections.items():
        if lines:
            out("\n  ".join([title, *lines]) + "\n")
    out(_VERDICTS[report["Verdict"]][1])


def _version_line(row: dict[str, Any]) -> str:
    return _printable(
        f"{row['Version']} ({row['Support']}) as {row['Role']}: {_some(row['Members'])}"
    )


def _some(names: list[str]) -> str:
    more = len(names[_NAMES_SHOWN:])
    return _printable(", ".join(names[:_NAMES_SHOWN])) + (f" and {more} more" if more else "")


def _printable(line: str) -> str:
    """Names come from the cluster's users, and must not control the terminal."""
    return line if line.isprintable() else ascii(line)
