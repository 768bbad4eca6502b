"""Recovers a management token on a server.

It gives root no new power, since a server's disk has all tokens. It leaves a trace in the system's log.
"""

from __future__ import annotations

import json
import os
import syslog
from typing import Any

from proconsul.agent.tokens import AgentTokenKind
from proconsul.client import ApiError, Client
from proconsul.domain.acl.types import POLICY_MANAGEMENT_ID
from proconsul.host.installed import Installed
from proconsul.host.progress import Progress
from proconsul.runtime import atomic_file
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import MANAGEMENT_TOKEN_FILE


def recover_management_token(machine: Installed, report: Progress) -> str:
    """Saves a token in its usual file, and returns its accessor. Raises `CommandError`, `OSError`."""
    if not machine.config.server:
        raise CommandError("Only a server can do this: run it on one, in any datacenter")
    client = machine.agent(AgentTokenKind.REPLICATION)
    if not client.settings.token:
        raise CommandError(
            "This server has no replication token: see docs/how-to/runbooks/lost-token.md"
        )
    actor = f"{os.environ.get('SUDO_USER') or f'uid {os.getuid()}'} on {machine.name}"
    token = _token(client, actor, report)
    path = machine.folder / MANAGEMENT_TOKEN_FILE
    syslog.syslog(
        syslog.LOG_AUTHPRIV | syslog.LOG_WARNING,
        f"{actor} recovered the management token {token['AccessorID']}",
    )
    atomic_file.write(path, token["SecretID"] + "\n")
    return token["AccessorID"]


def _token(client: Client, actor: str, report: Progress) -> Any:
    body = {
        "Description": f"Management token, recovered by {actor}",
        "Policies": [{"ID": POLICY_MANAGEMENT_ID}],
    }
    try:
        return json.loads(client.put_json("/v1/acl/token", body))
    except ApiError as error:
        listed = client.get("/v1/acl/tokens", {"policy": POLICY_MANAGEMENT_ID, "stale": ""})
        lasting = [row for row in listed or () if not (row["Local"] or row.get("ExpirationTime"))]
        if not lasting:
            raise
        report(f"==> Taking an existing token, because the primary has created none: {error}")
        oldest = min(lasting, key=lambda row: row["CreateTime"])
        return client.get(f"/v1/acl/token/{oldest['AccessorID']}", {"stale": ""})
