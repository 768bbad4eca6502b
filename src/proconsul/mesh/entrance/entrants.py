"""Follows who may enter, as the servers of this datacenter list them. The primary plays no part in it."""

import logging
import math
import time
from copy import replace
from typing import Any

import msgspec

from proconsul.client import ApiError, AsyncClient, calls
from proconsul.client.call import ApiResponse
from proconsul.client.recipes.asynchronous import run_routine
from proconsul.client.recipes.watch import Watcher
from proconsul.domain.acl.people import name_of_ssh_user
from proconsul.domain.acl.ssh_access import EntranceRoster, SshAccess
from proconsul.domain.acl.ssh_keys import key_of_blob
from proconsul.mesh.builtin_proxy.agent_api import PAUSE_S, REQUEST_S, RETRY_S_MAX, is_refusal
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.wakeup import Signal
from proconsul.util.command_errors import CommandError

log = logging.getLogger("proconsul.entrance")

WAIT_S = 10.0
"""The wait of each blocking query. Its end confirms the list, and shows a lost leader."""
REFUSED_S_MAX = 60.0
"""After its token was refused for this long, the process ends. Its successor reads the token again."""


class Entrants:
    """The last list of people. It is empty at first, and once it has not been confirmed for `valid_s`."""

    def __init__(self, valid_s: float) -> None:
        self.datacenter = ""
        self._valid_s = valid_s
        self._people: dict[str, SshAccess] = {}
        self._confirmed_at = -math.inf
        self._changed = Signal()

    @property
    def is_current(self) -> bool:
        return time.monotonic() - self._confirmed_at < self._valid_s

    def get(self, person: str) -> SshAccess | None:
        """Returns a person's access, unless it has expired."""
        access = self._people.get(person)
        return (
            access if access and self.is_current and not access.has_expired(time.time()) else None
        )

    def holder(self, user: str, key: bytes) -> SshAccess | None:
        """Returns the person with this SSH user name, if she has this key in its form on the wire."""
        offered = key_of_blob(key)  # first, so that an unknown name takes as long as a wrong key
        access = self.get(name_of_ssh_user(user))
        return access if access and offered in access.keys else None

    async def changed(self, timeout_s: float | None = None) -> None:
        """Returns at the next list, or after `timeout_s`. An expiry causes no new list."""
        await self._changed.wait(timeout_s)

    def take(self, roster: EntranceRoster, *, has_leader: bool = True) -> None:
        """Replaces the list. A server without a leader confirms nothing: it may have missed a removal."""
        self.datacenter = roster.datacenter
        self._people = {access.name: access for access in roster.people}
        if has_leader:
            self._confirmed_at = time.monotonic()
        self._changed.fire()

    async def follow(self, client: AsyncClient) -> None:
        """Runs until it is cancelled. Raises `CommandError` if the servers go on refusing the token."""
        watcher = Watcher(calls.entrance.people(stale=True).with_timeout(REQUEST_S), time.monotonic)
        backoff = Backoff(PAUSE_S, RETRY_S_MAX)
        newest = EntranceRoster()
        refused_at = math.inf
        while True:
            try:
                response = await run_routine(client, watcher.poll(WAIT_S))
                newest = await _newest_list(client, response, newest)
                self.take(newest, has_leader=newest.known_leader)
            except (ApiError, msgspec.ValidationError) as error:
                log.warning("cannot read who may enter, trying again: %s", error)
                if is_refusal(error):
                    self._confirmed_at = -math.inf
                    self._changed.fire()
                    refused_at = min(refused_at, time.monotonic())
                    if time.monotonic() - refused_at >= REFUSED_S_MAX:
                        raise CommandError(f"The entrance's token is refused: {error}") from None
                await backoff.wait()
            else:
                backoff.reset()
                refused_at = math.inf


async def _newest_list(
    client: AsyncClient, response: ApiResponse[Any], last: EntranceRoster
) -> EntranceRoster:
    """Returns the list that counts after a stale query. Raises `ApiError` and `msgspec.ValidationError`.

    A server that lags, or is cut off from its leader, still responds. Its list may have a replaced key. So
    only the leader can lower the index, as after a restore. Asking for it also makes the agent leave a server
    that is cut off.
    """
    is_older = response.index < last.index
    if is_older or not _has_leader(response):
        try:
            response = await client.send(calls.entrance.people().with_timeout(REQUEST_S))
        except ApiError as error:
            if is_refusal(error):
                raise
            if is_older:
                return replace(last, known_leader=False)
    roster = msgspec.convert(response.json(), EntranceRoster)
    return replace(roster, index=response.index, known_leader=_has_leader(response))


def _has_leader(response: ApiResponse[Any]) -> bool:
    return response.headers.get("x-consul-knownleader") == "true"
