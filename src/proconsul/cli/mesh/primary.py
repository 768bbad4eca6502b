"""Finds the primary datacenter, whose indexes decide a check-and-set of a replicated config entry."""

from contextlib import suppress

from proconsul.client import ApiError, Client
from proconsul.util.command_errors import CommandError


def in_primary(client: Client) -> Client:
    """Returns a client for the primary, or the given one if neither the servers nor the agent name it."""
    with suppress(ApiError):  # it needs ACLs, but no permission
        if source := client.acl.replication().source_datacenter:
            return client.using(datacenter=source)
    with suppress(ApiError):  # it needs `agent:read`
        agent = client.agent.info().config
        # A client agent without `primary_datacenter` names its own datacenter.
        is_known = agent.server or agent.primary_datacenter != agent.datacenter
        if agent.primary_datacenter and is_known:
            return client.using(datacenter=agent.primary_datacenter)
    return client


def changed_meanwhile(kind: str, name: str) -> CommandError:
    """Returns the error for a check-and-set that has failed."""
    return CommandError(
        f"the config entry {kind}/{name} was changed meanwhile: try again. If that does not help,"
        " run the command on a server"
    )
