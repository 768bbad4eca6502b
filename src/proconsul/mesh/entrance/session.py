"""One SSH connection: who has opened it, what she may ask for, and when it must end.

AsyncSSH refuses every request that has no method here, such as `-R`, SFTP, X11 and agent forwarding.
"""

import asyncio
import logging
import time
from collections.abc import Callable
from typing import Any, NoReturn, override

import asyncssh

from proconsul.domain.acl.ssh_keys import fingerprint, key_of_blob
from proconsul.mesh.entrance import wording
from proconsul.mesh.entrance.context import EntranceContext, free_place, take_place
from proconsul.mesh.entrance.forwarding import ForwardedConnection, record_excess
from proconsul.mesh.entrance.ssh_library import ForwardChannel, KeyOnlyConnection
from proconsul.mesh.entrance.terminal import SshTerminal
from proconsul.mesh.entrance.visit import Obstacle, SshTarget, Visitor
from proconsul.runtime import portable
from proconsul.util.address import host_port

log = logging.getLogger("proconsul.entrance")

UNSENT_BYTES_MAX = 128 << 10
"""For the kernel's queue of a socket. A keystroke's echo waits behind it during a download."""


class EntranceSession(asyncssh.SSHServer):
    """The owner of one SSH connection, from its first byte."""

    _visitor: Visitor
    """Set at the authentication, before which AsyncSSH passes on no request."""

    def __init__(
        self,
        context: EntranceContext,
        options: asyncssh.SSHServerConnectionOptions,
        admitted: set[EntranceSession],
        leave_lobby: Callable[[], None],
    ) -> None:
        """The session is in `admitted` from its authentication until its end."""
        self._context = context
        self._admitted = admitted
        self._leave_lobby = leave_lobby
        self.connection = KeyOnlyConnection(options, self, self._is_known)
        self._has_tried = False
        self._key = ""
        self._is_signed_in = False
        """True also for a person who needs no sign-in. It never becomes False again."""
        self._forwardings: dict[ForwardedConnection, asyncio.Task[Any]] = {}
        self._terminals: set[SshTerminal] = set()

    def review(self) -> None:
        """Ends the session if the list of people or the time no longer allows it."""
        entrants = self._context.entrants
        access = entrants.get(self._visitor.person)
        if not entrants.is_current:
            self.end(Obstacle.OUT_OF_TOUCH)
        elif not (
            access and self._key in access.keys and access.identity == self._visitor.identity
        ):
            self.end(Obstacle.ACCESS_ENDED)
        elif not access.needs_sign_in(time.time()):
            self._is_signed_in = True
        elif self._is_signed_in:
            self.end(Obstacle.SIGN_IN_ENDED)

    def end(self, obstacle: Obstacle) -> None:
        """Disconnects her with the reason, and drops her connections."""
        visitor = self._visitor
        log.info("ending a session of %s: %s", visitor.person, obstacle.value)
        for forwarding, task in self._forwardings.items():
            forwarding.reason = obstacle.value
            task.cancel()
        words = wording.reason(obstacle, None)
        self._notify(words)
        self.connection.disconnect(asyncssh.DISC_BY_APPLICATION, words)
        self._leave()

    def _leave(self) -> None:
        if self in self._admitted:
            self._admitted.remove(self)
            free_place(self._context.sessions, self._visitor.person)

    def _notify(self, words: str) -> None:
        for terminal in self._terminals:
            terminal.notify(f"{words}\n")

    def _is_known(self, user: str, key: bytes) -> bool:
        return self._context.entrants.holder(user, key) is not None

    @override
    def begin_auth(self, username: str) -> bool:
        self._has_tried = True
        return True

    @override
    def public_key_auth_supported(self) -> bool:
        return True

    @override
    def validate_public_key(self, username: str, key: asyncssh.SSHKey) -> bool:
        return self._is_known(username, key.public_data)

    @override
    def auth_completed(self) -> None:
        context = self._context
        connection = self.connection
        access = connection.proof and context.entrants.holder(*connection.proof)
        if not (connection.proof and access):
            connection.abort()
            return
        user, key = connection.proof
        self._key = key_of_blob(key)
        self._visitor = Visitor(
            person=access.name,
            identity=access.identity,
            key_fingerprint=fingerprint(self._key),
            address=connection.get_extra_info("peername")[:2],
            local_address=connection.get_extra_info("sockname")[:2],
            user=user,
        )
        limits = context.limits
        if not take_place(
            context.sessions, access.name, limits.sessions_per_person, limits.sessions
        ):
            self.end(Obstacle.TOO_MANY)
            return
        self._admitted.add(self)
        self._leave_lobby()
        portable.limit_unsent(connection.get_extra_info("socket"), UNSENT_BYTES_MAX)
        log.info("%s has entered: from=%s", access.name, host_port(self._visitor.address))
        self.review()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if self._key and exc and not isinstance(exc, asyncssh.Error | OSError):
            log.error("a session has failed: %r", exc, exc_info=exc)  # AsyncSSH would hide it.
        if self._has_tried and not self._key:
            self._context.recorder.count_failed_login()
        self._leave()
        for forwarding, task in self._forwardings.items():
            if forwarding.needs_client and not task.cancelling():
                task.cancel()

    @override
    def session_requested(self) -> SshTerminal:
        self._require_access()
        refusal = wording.reason(Obstacle.ONLY_FORWARDING, None)
        return SshTerminal(self._greet, refusal)

    def _greet(self, terminal: SshTerminal) -> asyncio.Task[Any]:
        async def greet() -> None:
            await self._context.greeter.greet(self._visitor, terminal)
            await asyncio.Event().wait()  # Refusals are shown until the channel closes.

        self._terminals.add(terminal)
        task = self._context.scope.spawn("greeting", greet())
        task.add_done_callback(lambda _: self._terminals.remove(terminal))
        return task

    @override
    def connection_requested(
        self, dest_host: str, dest_port: int, orig_host: str, orig_port: int
    ) -> tuple[ForwardChannel, asyncio.Future[asyncssh.SSHTCPSession[bytes]]]:
        self._require_access()
        context = self._context
        limits = context.limits
        person = self._visitor.person
        target = SshTarget.parse(dest_host, dest_port)
        if not take_place(
            context.connections, person, limits.connections_per_person, limits.connections
        ):
            record_excess(context, self._visitor, target)
            self._refuse(Obstacle.TOO_MANY)
        channel = ForwardChannel(self.connection)
        forwarding = ForwardedConnection(context, self._visitor, target, channel, self._notify)

        def forget(_task: object) -> None:
            forwarding.abandon()  # The task may have been cancelled before it began.
            del self._forwardings[forwarding]
            free_place(context.connections, person)

        task = context.scope.spawn("forwarding", forwarding.run(is_signed_in=self._is_signed_in))
        task.add_done_callback(forget)
        self._forwardings[forwarding] = task
        return channel, forwarding.decision

    @override
    def unix_connection_requested(self, dest_path: str) -> NoReturn:
        self._require_access()
        self._refuse(Obstacle.ONLY_FORWARDING)

    def _require_access(self) -> None:
        """The periodic review may be up to a second away."""
        if self in self._admitted:
            self.review()
        if self not in self._admitted:
            raise asyncssh.ChannelOpenError(asyncssh.OPEN_CONNECT_FAILED, "The session has ended.")

    def _refuse(self, obstacle: Obstacle) -> NoReturn:
        words = wording.reason(obstacle, None)
        self._notify(words)
        raise asyncssh.ChannelOpenError(asyncssh.OPEN_ADMINISTRATIVELY_PROHIBITED, words)
