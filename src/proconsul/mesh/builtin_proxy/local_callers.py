"""Keeps the other users of a machine from calling through a proxy that has a person's token.

Loopback ports are open to all users, so a colleague could call as her without any token. The proxy of a
service admits every user, because its application often runs as another one.
"""

import asyncio
import logging
import os
from contextlib import suppress
from http import HTTPStatus

from proconsul.client import ApiError, calls
from proconsul.domain.acl.people import person_of
from proconsul.domain.acl.types import ACLToken
from proconsul.mesh.builtin_proxy.agent_api import AgentApi
from proconsul.net.local_addresses import can_bind
from proconsul.net.socket_users import connecting_users
from proconsul.util.address import Address, host_port

log = logging.getLogger("proconsul.proxy.upstream")


class LocalCallers:
    """Decides on the connections to a proxy's upstream ports."""

    def __init__(self, agent: AgentApi) -> None:
        self._agent = agent
        self._is_personal = None if agent.has_token else False
        """None until the agent has described the token. It counts as a person's meanwhile."""
        self._own_users = {os.geteuid()}
        if os.geteuid() == 0:
            with suppress(KeyError, ValueError):
                self._own_users.add(int(os.environ["SUDO_UID"]))

    @property
    def is_personal(self) -> bool:
        """True unless the token is known not to be a person's."""
        return self._is_personal is not False

    async def read_token(self) -> None:
        """Asks the agent whose token this is, unless that is known."""
        if self._is_personal is not None:
            return
        try:
            token = await self._agent.execute(calls.acl.own_token())
        except ApiError as error:
            if error.status == HTTPStatus.UNAUTHORIZED:  # ACLs are disabled.
                self._is_personal = False
            else:
                log.warning("admitting only this user until the token can be read: %s", error)
        else:
            self._is_personal = bool(person_of(ACLToken(description=token.description)))

    async def admits(self, source: Address, port: int) -> bool:
        """Returns True if the connection from `source` to an upstream's port may pass. It logs a refusal.

        Another machine or a container gets here only if the person has chosen such an address to listen at.
        """
        await self.read_token()
        if not self.is_personal:
            return True
        try:
            users = await asyncio.to_thread(connecting_users, source, port)
        except OSError as error:
            log.error("refused %s, because its user is unknown: %s", host_port(source), error)
            return False
        if users <= self._own_users and (users or not _is_local(source[0])):
            return True
        log.warning(
            "refused %s: this proxy has a person's token, and serves only its own user. %s",
            host_port(source),
            f"The caller has the user ID {max(users)}"
            if users
            else "The caller has already closed",
        )
        return False


def _is_local(host: str) -> bool:
    """A link-local address cannot be bound without its interface, so it counts as ours."""
    plain = host.removeprefix("::ffff:")
    return plain.startswith("fe80:") or can_bind(plain)
