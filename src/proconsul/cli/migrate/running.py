"""Reads a running datacenter for `migrate check`, only by GET requests.

The state comes from a snapshot, because ACLs either deny that or allow all of it. Lists would be filtered
silently.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from proconsul.cli.client import ApiError, Client
from proconsul.cli.migrate.findings import PROCONSUL, Findings, Member
from proconsul.cluster.versions import version_in

_LEFT = 3


def check_running(findings: Findings, client: Client) -> None:
    """Raises `CommandError` if the agent cannot be reached, and `ArchiveError`."""
    with _reading(findings, "The members"):
        _check_members(findings, client)
    with _reading(findings, "The health of the servers"):
        try:
            client.get("/v1/operator/autopilot/health")
        except ApiError as error:
            if error.status != 429:
                raise
            findings.obstacles.append("Autopilot reports unhealthy servers: repair or remove them")
    with _reading(findings, "The state"), tempfile.TemporaryFile() as archive:
        client.download("/v1/snapshot", archive)
        archive.seek(0)
        findings.check_snapshot(archive)


@contextmanager
def _reading(findings: Findings, what: str) -> Iterator[None]:
    try:
        yield
    except ApiError as error:
        if not error.status:
            raise
        reason = "use a management token" if error.status == 403 else error
        findings.unchecked.append(f"{what} could not be read: {reason}")


def _check_members(findings: Findings, client: Client) -> None:
    agent = client.get("/v1/agent/self")
    datacenter, stats = agent["Config"]["Datacenter"], agent["Stats"]
    for pool in ("lan", "wan"):
        if f"serf_{pool}" not in stats:
            if len(client.get("/v1/catalog/datacenters")) > 1:
                findings.unchecked.append(
                    "Only servers know the WAN pool: name one with -http-addr"
                )
            continue
        rows = client.get("/v1/agent/members", {"wan": "1"} if pool == "wan" else None) or []
        if (hidden := int(stats[f"serf_{pool}"]["members"]) - len(rows)) > 0:
            findings.unchecked.append(
                f"ACLs hide {hidden} of the {pool.upper()} members: use a management token"
            )
        findings.members += [
            _member(row, pool)
            for row in rows
            if row["Status"] != _LEFT and (pool == "lan" or row["Tags"].get("dc") != datacenter)
        ]


def _member(row: dict[str, Any], pool: str) -> Member:
    tags = row["Tags"]
    role = "server" if tags.get("role") == "consul" else "client"
    version = PROCONSUL if "proconsul" in tags else version_in(tags)
    return Member(row["Name"], version, role if pool == "lan" else "remote server")
