"""Says what a return to Consul would need: which snapshot to save, and what to remove first."""

from collections.abc import Iterator
from itertools import product

from proconsul.compat.releases import CONSUL_1_9, CONSUL_1_16, CONSUL_2_0_4, Release
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.requirements import requirements
from proconsul.migration.edge import EDGE_KINDS
from proconsul.migration.findings import Findings
from proconsul.state.portability import unshareable
from proconsul.util.steps import run_to_completion

_VERSIONS = {CONSUL_1_16: "1.16", CONSUL_2_0_4: "2.0.4"}
"""The releases for which we write snapshots."""


def save_command(release: Release | None) -> str:
    """Returns the command that saves a snapshot which this release restores without loss."""
    flag = f" -for-consul {_VERSIONS[release]}" if release is CONSUL_2_0_4 else ""
    return f"`proconsul snapshot save{flag} FILE`"


def check_way_back(findings: Findings) -> None:
    """Adds to `findings`, which must have the members and the state."""
    if release := findings.consul_release:
        _check_state(findings, release)
    # A cluster that has no server of Consul any more may go back to either release.
    targets = [release if release in _VERSIONS else CONSUL_1_16] if release else list(_VERSIONS)
    versions: dict[str, list[str]] = {}
    for kind, target in product(EDGE_KINDS, targets):
        for entry in findings.store.config_entries.all(kind).value:
            for remedy in _remedies(entry, target):
                versions.setdefault(remedy, []).append(_VERSIONS[target])
    findings.warnings += (
        f"Before going back to Consul {' or '.join(names)}, {remedy}"
        for remedy, names in versions.items()
    )


def _check_state(findings: Findings, release: Release) -> None:
    tables = findings.store.tables
    if not (found := run_to_completion(unshareable(tables, release))):
        return
    if release is CONSUL_1_9:
        findings.obstructs_rolling(f"Upgrade to Consul 1.16 first, because the state has {found}")
    elif run_to_completion(unshareable(tables, CONSUL_2_0_4)):
        findings.warnings.append(f"There is no way back without loss while the state has {found}")
    else:
        findings.warnings.append(
            f"The way back leads only to {CONSUL_2_0_4.label}, because the state has {found}. Save its"
            f" snapshot with {save_command(CONSUL_2_0_4)}: any other one lacks what came after 1.16"
        )


def _remedies(entry: c.ConfigEntry, release: Release) -> Iterator[str]:
    """Yields the changes without which the release could not store a gateway's entry, or would refuse it."""
    name = f"{entry.KIND}/{entry.name}"
    if not release.has(entry.NEEDS):
        yield f"delete {name} and replace its effect, because that release lacks the kind"
        return
    if fields := sorted({path for path, needs in requirements(entry) if not release.has(needs)}):
        yield f"remove {', '.join(fields)} from {name}"
    match entry:
        case c.HTTPRouteConfigEntry() if any("*" in host for host in entry.hostnames or ()):
            yield f"move the wildcard in the Hostnames of {name} to a listener"
        case c.APIGatewayConfigEntry():
            if entry.has_later_protocol:
                yield f"change the protocols http2 and grpc in {name} to http"
            hostnames = {(row.port, row.hostname) for row in entry.listeners or ()}
            if len(dict(hostnames)) < len(hostnames):
                yield f"give each Hostname of {name} a port of its own"
        case _:
            pass
