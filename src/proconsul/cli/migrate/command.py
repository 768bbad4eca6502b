"""`migrate check`: its flags, its report, and the steps of docs/migrating.md in short."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

from proconsul.cli.command import CLIENT_FLAGS, FORMAT_FLAG, Command, connect, out, wants_json
from proconsul.cli.errors import UsageError, error_prefix
from proconsul.cli.migrate.findings import Findings
from proconsul.cli.migrate.running import check_running
from proconsul.cluster.versions import Support
from proconsul.config.goflags import Parsed, string_flag, strings_flag
from proconsul.raft.snapshot_archive import ArchiveError

_VERDICTS = {
    "safe": (0, "A rolling migration is safe."),
    "unsafe": (2, "A rolling migration is NOT safe."),
    "incomplete": (3, "The check is incomplete, so a rolling migration may NOT be safe."),
}
_NAMES_SHOWN = 5


def _check(parsed: Parsed) -> int:
    if parsed.args:
        raise UsageError("This command takes no arguments: use -snapshot and -config-dir")
    as_json, findings = wants_json(parsed), Findings()
    with error_prefix("Error reading the snapshot", ArchiveError, OSError):
        if parsed["snapshot"]:
            with open(parsed["snapshot"], "rb") as archive:
                findings.check_snapshot(archive)
            findings.warnings.append(
                "A snapshot shows neither the servers' health nor the versions of all agents and datacenters"
            )
        else:
            check_running(findings, connect(parsed))
    findings.check_versions()
    with error_prefix("Error reading the configuration", OSError):
        findings.check_configuration([*parsed["config-dir"], *parsed["config-file"]])
    report = _report(findings)
    if as_json:
        out(json.dumps(report, indent=4))
    else:
        _print(report)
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
    yield "Run `proconsul validate` on the configuration of every agent"
    yield "Run `consul snapshot save before-migration.snap`"
    if sum(member.role == "server" for member in findings.members) == 1:
        yield (
            "Start proconsul as a second server, without bootstrap and bootstrap_expect. "
            "Once it votes, run `consul leave` on the old one"
        )
    else:
        yield (
            "On one server after the other, the leader last: run `consul leave`, start `proconsul agent` "
            "with the same configuration and data directory, and wait until it votes"
        )
    yield "On each client, those of mesh gateways last: stop Consul and start `proconsul agent`"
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
        "Steps (docs/migrating.md)": [f"{n}. {step}" for n, step in enumerate(report["Steps"], 1)],
    }
    for title, lines in sections.items():
        if lines:
            out("\n  ".join([title, *lines]) + "\n")
    out(_VERDICTS[report["Verdict"]][1])


def _version_line(row: dict[str, Any]) -> str:
    names, more = ", ".join(row["Members"][:_NAMES_SHOWN]), len(row["Members"][_NAMES_SHOWN:])
    line = f"{row['Version']} ({row['Support']}) as {row['Role']}: {names}"
    return _printable(line) + (f" and {more} more" if more else "")


def _printable(line: str) -> str:
    """Names come from the cluster's users, and must not control the terminal."""
    return line if line.isprintable() else ascii(line)


CHECK = Command(
    usage="""
Usage: proconsul migrate check [options]

  Says whether a datacenter of Consul can become proconsul one agent at a time,
  lists what would lose its effect, and prints the steps. It changes nothing.
  Run it on a server, with a token that may do everything:

      $ proconsul migrate check -config-dir /etc/consul.d

  With a snapshot, no agent is needed:

      $ proconsul migrate check -snapshot backup.snap -config-dir /etc/consul.d

  The exit status is 0 if the migration is safe, 2 if it is not, 3 if something
  could not be checked, and 1 after an error.""",
    run=_check,
    flags=(
        string_flag("snapshot", "A snapshot file to check instead of the running datacenter."),
        strings_flag("config-dir", "A configuration directory of one agent. May be repeated."),
        strings_flag("config-file", "A configuration file of that agent. May be repeated."),
        FORMAT_FLAG,
        *CLIENT_FLAGS,
    ),
)
