"""The report of `migrate check`, with the steps of docs/how-to/migrating.md in short."""

from collections.abc import Iterable

from msgspec import Struct

from proconsul.compat.releases import Support
from proconsul.migration.findings import Findings
from proconsul.migration.way_back import save_command

_SNAPSHOT_STEPS = (
    "Pause the programs that write, run `consul snapshot save final.snap`, and check it on each server",
    "Stop Consul without `leave`: on all servers, and then on all clients. Envoys keep running",
    "On each server, move raft/, serf/local.snapshot and server_metadata.json out of the data "
    "directory, and start `proconsul agent` with the same configuration",
    "Run `proconsul snapshot restore final.snap` with a management token of the empty cluster",
    "Only then start `proconsul agent` on each client, with the same configuration and data directory",
)


class VersionGroup(Struct, rename="pascal"):
    """The members that have the same version and role."""

    version: str
    role: str
    support: Support
    members: list[str]


class MissingFeature(Struct, rename="pascal"):
    """A feature that proconsul lacks, and the entries that use it."""

    feature: str
    entries: list[str]


class NoticedDifference(Struct, rename="pascal"):
    """A difference from Consul, and the entries that it affects."""

    difference: str
    entries: list[str]


class MigrationReport(Struct, rename="pascal"):
    """The document that `-format=json` prints."""

    verdict: str
    versions: list[VersionGroup]
    missing_features: list[MissingFeature]
    obstacles: list[str]
    unchecked: list[str]
    warnings: list[str]
    differences: list[NoticedDifference]
    other_agents: list[str]
    steps: list[str]


def build_report(findings: Findings) -> MigrationReport:
    """Groups and sorts the findings, and adds the steps that follow from them."""
    versions: dict[tuple[str, str, Support], list[str]] = {}
    for member in findings.members:
        versions.setdefault((member.version, member.role, member.support), []).append(member.name)
    return MigrationReport(
        verdict=findings.verdict,
        versions=[VersionGroup(*key, sorted(names)) for key, names in sorted(versions.items())],
        missing_features=[
            MissingFeature(feature, sorted(entries))
            for feature, entries in sorted(findings.missing.items())
        ],
        obstacles=findings.obstacles,
        unchecked=findings.unchecked,
        warnings=findings.warnings,
        differences=[
            NoticedDifference(title, entries) for title, entries in findings.differences.items()
        ],
        other_agents=findings.other_agents,
        steps=list(_steps(findings)),
    )


def _steps(findings: Findings) -> Iterable[str]:
    is_refused = any(server.support is Support.REFUSED for server in findings.consul_servers)
    if is_refused and not findings.is_by_snapshot:
        yield "Save a snapshot, and check it with `proconsul migrate check -snapshot FILE`"
        return
    if findings.verdict != "safe":
        yield "Resolve what is reported, and run this check again"
    if not findings.are_agents_checked:
        yield "Run `proconsul migrate check -agent-only -config-dir DIRECTORY` on every other agent"
    if findings.is_agent_only:
        yield (
            "Replace nothing before `proconsul migrate check -agents-checked -config-dir DIRECTORY` has "
            "passed on a server. Add `-snapshot FILE` there to migrate by snapshot"
        )
        return
    yield from _SNAPSHOT_STEPS if findings.is_by_snapshot else _rolling_steps(findings)
    yield f"To go back by snapshot later, save it with {save_command(findings.consul_release)}"


def _rolling_steps(findings: Findings) -> Iterable[str]:
    yield "Run `consul snapshot save before-migration.snap`"
    if len(findings.voters) == 1:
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
