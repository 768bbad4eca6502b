"""`acl recover`. It gives root no new power, since a server's disk has all tokens. It leaves a trace."""

from __future__ import annotations

import json
import os
import syslog
from typing import Any

from proconsul.agent.tokens import AgentTokenKind
from proconsul.cli.command import command, out
from proconsul.cli.machine.support import DIR_FLAG, directory_of, machine_errors
from proconsul.client import ApiError, Client
from proconsul.config.goflags import Parsed
from proconsul.domain.acl.types import POLICY_MANAGEMENT_ID
from proconsul.host.installed import Installed
from proconsul.runtime import atomic_file
from proconsul.util.command_errors import CommandError, UsageError
from proconsul.util.defaults import MANAGEMENT_TOKEN_FILE


@command(DIR_FLAG)
def recover(parsed: Parsed) -> None:
    """Creates a management token, and saves it in /etc/proconsul/tokens/management. Run
    it as root on a server of any datacenter. If the primary cannot create one, it
    saves this server's copy of an existing token. The system's log and the audit log
    record it.

    $ proconsul acl recover
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    with machine_errors("Error recovering a token"):
        machine = Installed.load(directory_of(parsed))
        if not machine.config.server:
            raise CommandError("Only a server can do this: run it on one, in any datacenter")
        client = machine.agent(AgentTokenKind.REPLICATION)
        if not client.settings.token:
            raise CommandError(
                "This server has no replication token: see docs/how-to/runbooks/lost-token.md"
            )
        actor = f"{os.environ.get('SUDO_USER') or f'uid {os.getuid()}'} on {machine.name}"
        token = _token(client, actor)
        path = machine.folder / MANAGEMENT_TOKEN_FILE
        syslog.syslog(
            syslog.LOG_AUTHPRIV | syslog.LOG_WARNING,
            f"{actor} recovered the management token {token['AccessorID']}",
        )
        atomic_file.write(path, token["SecretID"] + "\n")
    out(f"==> Saved the management token {token['AccessorID']} in {path}")
    out("==> Earlier tokens stay valid. Review them with `proconsul acl token list`")


def _token(client: Client, actor: str) -> Any:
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
        out(f"==> Taking an existing token, because the primary has created none: {error}")
        oldest = min(lasting, key=lambda row: row["CreateTime"])
        return client.get(f"/v1/acl/token/{oldest['AccessorID']}", {"stale": ""})
