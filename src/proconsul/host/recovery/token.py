"""Recovers a management token on a server.

It gives root no new power, since a server's disk has all tokens. It leaves a trace in the system's log.
"""

import os
import syslog

from proconsul.agent.tokens import AgentTokenKind
from proconsul.client import ApiError, Client, models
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
        f"{actor} recovered the management token {token.accessor_id}",
    )
    atomic_file.write(path, token.secret_id + "\n")
    return token.accessor_id


def _token(client: Client, actor: str, report: Progress) -> models.ACLToken:
    """Creates a token. If that fails, returns this server's copy of the oldest permanent global one.

    In a branch, the server's own token is local, and so is the new one.
    """
    try:
        return client.acl.create_token(
            description=f"Management token, recovered by {actor}",
            policies=[models.ACLLink(id=POLICY_MANAGEMENT_ID)],
            local=client.using(stale=True).acl.own_token().local or None,
        )
    except ApiError as error:
        replica = client.using(stale=True)
        listed = replica.acl.tokens(policy=POLICY_MANAGEMENT_ID)
        permanent = [token for token in listed if not (token.local or token.expiration_time)]
        if not permanent:
            raise
        report(f"==> Taking an existing token, because the primary has created none: {error}")
        return replica.acl.token(min(permanent, key=lambda token: token.create_time).accessor_id)
