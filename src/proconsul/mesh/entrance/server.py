"""The listening entrance, with the loop that ends the sessions of people who have lost their access."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import asyncssh

from proconsul.mesh.entrance import ssh_library
from proconsul.mesh.entrance.context import EntranceContext
from proconsul.mesh.entrance.lobby import Lobby, Newcomer
from proconsul.mesh.entrance.session import EntranceSession
from proconsul.mesh.entrance.visit import Obstacle
from proconsul.net.dual_stack import bound_address, listen_tcp
from proconsul.util.address import Address

REVIEW_S = 1.0
"""Sessions are reviewed at each new list, and this often for the sake of expiries."""


class EntranceServer:
    """The SSH server. It neither follows its agent nor delivers the record."""

    def __init__(self, context: EntranceContext, host_key: asyncssh.SSHKey) -> None:
        self._context = context
        self._options = ssh_library.configure(host_key, context.limits)
        self._sessions: set[EntranceSession] = set()
        self.lobby = Lobby(context.limits, self._create_connection)

    @asynccontextmanager
    async def listening(self, address: Address) -> AsyncIterator[Address]:
        """Serves during the block, which gets the bound address. Raises OSError if it cannot listen.

        When the block has ended, so have all sessions, and the recorder knows the end of each connection.
        """
        listeners = await listen_tcp(lambda: Newcomer(self.lobby), address)
        async with self._context.scope as scope:
            _ = scope.supervise("lobby", self.lobby.run)
            _ = scope.supervise("review", self._review)
            try:
                yield bound_address(listeners[0])
            finally:
                for listener in listeners:
                    listener.close()
                self.lobby.close()
                for session in list(self._sessions):
                    session.end(Obstacle.STOPPING)

    def _create_connection(self, leave_lobby: Callable[[], None]) -> asyncio.Protocol:
        return EntranceSession(self._context, self._options, self._sessions, leave_lobby).connection

    async def _review(self) -> None:
        while True:
            await self._context.entrants.changed(REVIEW_S)
            for session in list(self._sessions):
                session.review()
