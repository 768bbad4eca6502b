"""Looks for another running copy of this machine, and fences this one if it is the later.

It asks at the agent's former addresses, where gossip shows its name or ID, and through the servers.

Silent addresses delay the start by up to 2 s after a move, and by 1 s otherwise. For 72 hours, the agent
repeats its requests to former addresses and silent servers: a server every 5 s, and a moved client every 30
s. A client that sees two addresses for a server's name carries claims between them. A server keeps its
address in Raft and in the router while it responds there.

See docs/design/gossip.md.
"""

import asyncio
import hashlib
import logging
import os
import random
import secrets
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from copy import replace

from proconsul.agent.core import AgentCore
from proconsul.cluster.copies import files
from proconsul.cluster.copies.contest import Contest
from proconsul.cluster.copies.exchange import ANY_CLAIM, ClaimExchange, identify
from proconsul.cluster.server_members import server_of
from proconsul.domain.base import decode, encode
from proconsul.domain.operator.copies import AgentAddress, IdentityClaim, SignedClaim
from proconsul.gossip.core.serf import MemberStatus
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.runtime import systemd
from proconsul.runtime.polling import next_poll
from proconsul.runtime.scope import TaskScope
from proconsul.settings.agent import AgentConfig
from proconsul.util.errors import ProconsulError, WireError

log = logging.getLogger("proconsul.agent")

TICK_S = 1.0
UNMOVED_S = 1.0
"""How long silent servers delay the start of an agent that has not moved."""
SERVER_RETRY_S = 5.0
CLIENT_RETRY_S = 30.0
FORMER_S = 72 * 3600.0
"""A former address is asked for this long, which is how long Serf retries a failed member."""
SERVERS_MAX = 8
SERVERS_OF_MOVED_CLIENT = 3
FENCED_POLL_S = 10.0
LEFT_S = 120.0
"""The original must stay away this long before a copy takes over, since it also leaves for a reboot."""


class FencedError(ProconsulError):
    """This machine is a copy. The agent has to exit without leaving, which would affect the original."""

    def __init__(self, message: str, exit_status: int) -> None:
        super().__init__(message)
        self.exit_status = exit_status
        """After `EX_CONFIG`, systemd does not start the agent again."""


class CopyGuard:
    """Await `check_fence` and `check` before the core starts, and `watch` afterwards."""

    def __init__(self, config: AgentConfig, core: AgentCore, scope: TaskScope) -> None:
        """Reads the data directory. Raises `OSError`."""
        self._config = config
        self._core = core
        self._scope = scope
        self._data_dir = None if config.dev_mode else config.data_path
        self._fence = files.read_fence(self._data_dir) if self._data_dir else None
        addresses = config.addresses
        rpc_port = addresses.rpc_advertise[1] if config.server else 0
        address = AgentAddress(*addresses.serf_lan_advertise, rpc_port)
        own = IdentityClaim(config.node_name, config.node_id, address, secrets.token_hex(16))
        self._record = files.load(self._data_dir, own)
        self._saved: files.LastRun | None = None
        is_enrolled = config.agent_ca.enabled
        secret = core.tls.key_pem if is_enrolled and core.tls else self._record.secret
        self._key_digest = hashlib.sha256(secret.encode()).hexdigest() if is_enrolled else ""
        self._contest = Contest(own, secret.encode(), time.monotonic, is_enrolled=is_enrolled)
        dialer = DirectDialer(core.tls, config.domain, addresses.rpc_bind[0])
        self._exchange = ClaimExchange(config.datacenter, dialer, core.lan)
        self._unasked = list(self._record.servers)
        """The servers that have yet to respond. For a client, one response is enough."""
        self._is_stopping = False
        core.lan.on_request = self._respond

    @property
    def former_hosts(self) -> set[str]:
        """The IP addresses from which this agent has moved lately."""
        return {address.host for address in self._record.former}

    @property
    def _can_wait(self) -> bool:
        return not self._config.server and systemd.is_supervised()

    async def check_fence(self) -> bool:
        """Returns True unless the fence of an earlier run still applies.

        If it applies, a client under systemd gets False, and awaits `wait_behind_fence`. Any other agent gets
        `FencedError`. Silence lifts no fence, because the original may be rebooting:

            this machine has an identity of its own now          every fence ends
            the original has one, and they share no key          a client's fence ends
            the original has left, or `force-leave` says so      a client's fence ends

        A server's copy lacks later votes and writes, whatever the original does.
        """
        fence = self._fence
        if fence is None or not fence.covers(self._contest.own, self._key_digest):
            return True
        if await self._has_original_changed(fence) or await self._has_original_left(fence):
            return True
        error = self._error(fence.reason)
        if not self._can_wait:
            raise error
        log.error("%s", error)
        return False

    async def wait_behind_fence(self) -> None:
        """Returns when another start may succeed: the original has left or changed, or the fence is gone."""
        fence = self._fence
        assert fence is not None
        assert self._data_dir is not None
        path = self._data_dir / files.FENCE_FILE
        systemd.notify(b"STATUS=Fenced, because this machine is a copy")
        systemd.notify(systemd.READY)  # The boot must go on.
        left_s = 0.0
        while left_s < LEFT_S and await asyncio.to_thread(os.path.lexists, path):
            await asyncio.sleep(FENCED_POLL_S)
            if await self._has_original_changed(fence):
                return
            left_s = left_s + FENCED_POLL_S if await self._has_original_left(fence) else 0.0

    async def _has_original_changed(self, fence: files.IdentityFence) -> bool:
        if fence.original is None or self._config.server or self._key_digest:
            return False
        other = await identify(self._core.lan, fence.original.address)
        return other is not None and not replace(fence, original=other).covers(self._contest.own)

    async def _has_original_left(self, fence: files.IdentityFence) -> bool:
        if fence.original is None or self._config.server:
            return False
        return await self._exchange.has_left(self._record.servers, fence.original.node)

    async def check(self) -> None:
        """Returns within `QUERY_S` unless an earlier copy responds. Then it raises `FencedError`."""
        pending = set(self._query(self._record.former))
        unasked = len(self._unasked)
        with suppress(TimeoutError):
            async with asyncio.timeout(None if self._record.is_moved else UNMOVED_S):
                while pending and (self._record.is_moved or len(self._unasked) == unasked):
                    _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
        await self._enforce()
        if self._fence is not None:
            log.info(
                "the fence is lifted, because no other machine runs with this identity any more"
            )
            await self._lift_fence()
        if not (self._config.server or self._record.former):
            self._unasked = []  # it is the copy that keeps asking, and gossip shows a conflict
        self._contest.mark_started()
        await self._save()

    async def watch(
        self, generation: Callable[[], int], on_copy_fenced: Callable[[], None]
    ) -> None:
        """Runs until it raises `FencedError`. Calls back when another copy has yielded."""
        contest = self._contest
        retry_s = SERVER_RETRY_S if self._config.server else CLIENT_RETRY_S
        due_s = random.uniform(retry_s / 2, retry_s)
        while True:
            await self._enforce()
            if self._core.is_ready():
                contest.mark_ready(generation())
            await self._save()
            if contest.losers:
                await self._note_fenced_copies()
                on_copy_fenced()
            if suspects := self._take_suspects():
                self._unasked = list(self._record.servers)
            if (suspects or contest.running_s >= due_s) and self._is_staying():
                due_s = contest.running_s + retry_s
                _ = self._query([*suspects, *self._record.former])
            await next_poll(TICK_S)

    def note_stopping(self) -> None:
        """An agent that stops makes no claim, so that a successor may start meanwhile."""
        self._is_stopping = True

    async def announce_fence(self) -> None:
        """Tells the original and the servers if this process has yielded. The core must have stopped."""
        if (winner := self._contest.winner) is not None:
            self._unasked = list(self._record.servers)
            async with TaskScope("fence") as self._scope:
                await asyncio.wait(self._query([winner.address]))

    def _is_staying(self) -> bool:
        return not self._is_stopping and self._core.lan.local().status is MemberStatus.ALIVE

    def _respond(self, data: bytes) -> bytes | None:
        with suppress(ProconsulError):  # a malformed request, or the pool does not run
            if not self._is_staying():
                return None
            if data == ANY_CLAIM:
                return encode(self._contest.claim())
            if own := self._contest.respond(decode(data, SignedClaim)):
                return encode(own)
        return None

    def _take_suspects(self) -> list[AgentAddress]:
        queue = self._contest.suspects
        found = [queue.popleft() for _ in range(len(queue))]
        if (member := self._core.lan.take_rival()) is not None:
            server = server_of(member)
            found.append(AgentAddress(*member.address, server.address[1] if server else 0))
        return found

    def _query(self, suspects: Iterable[AgentAddress]) -> list[asyncio.Task[None]]:
        """Starts to ask these agents, and the servers that have yet to respond."""
        agents = dict.fromkeys(suspects)
        servers = self._unasked
        if not self._config.server:  # thousands may start together after a power failure
            count = SERVERS_OF_MOVED_CLIENT if agents else 1
            servers = random.sample(servers, min(count, len(servers)))
        calls = *map(self._query_agent, agents), *map(self._query_server, (*agents, *servers))
        return [self._scope.spawn("copies", call) for call in calls]

    async def _query_agent(self, address: AgentAddress) -> None:
        for claim in await self._exchange.query_agent(address, self._contest.claim()) or ():
            with suppress(WireError):
                self._contest.receive(claim, is_from_server=False)

    async def _query_server(self, address: AgentAddress) -> None:
        if (claims := await self._exchange.query_server(address, self._contest.claim())) is None:
            return
        self._unasked = [row for row in self._unasked if row != address and self._config.server]
        tls = self._core.tls
        # Without the check of names, a client's certificate passes for a server's.
        is_server = tls is None or tls.config.verify_server_hostname
        for claim in claims:
            with suppress(WireError):
                self._contest.receive(claim, is_from_server=is_server)

    async def _save(self) -> None:
        config = self._config
        record = self._record
        known = self._core.router.servers(config.datacenter)
        others = {row.address for row in known if row.is_proconsul and row.node != config.node_name}
        servers = tuple(AgentAddress(host, 0, port) for host, port in sorted(others)[:SERVERS_MAX])
        if not set(servers) <= set(record.servers):  # in a partition, the others are kept
            record = replace(record, servers=servers)
            self._unasked = list(servers) if self._unasked else []
        if self._contest.running_s > FORMER_S:
            record = replace(record, former=())
            self._unasked = []
        self._record = record
        if self._data_dir and record != self._saved:
            with suppress(OSError):  # a full disk is reported elsewhere, and the next tick retries
                await asyncio.to_thread(files.save, self._data_dir, record)
                self._saved = record

    async def _enforce(self) -> None:
        if (winner := self._contest.winner) is None:
            return
        reason = f"it is a copy of {winner.node}, which was already running at {winner.address}"
        if self._data_dir:
            fence = files.IdentityFence(reason, winner, self._key_digest)
            try:
                await asyncio.to_thread(files.write_fence, self._data_dir, fence)
            except OSError as error:
                log.error("the fence will not outlast a restart, so keep this agent off: %s", error)
            else:
                if self._can_wait:  # The next start waits behind the fence.
                    raise self._error(reason, os.EX_TEMPFAIL)
        raise self._error(reason)

    async def _note_fenced_copies(self) -> None:
        losers = self._contest.losers
        for address in sorted({str(losers.popleft().address) for _ in range(len(losers))}):
            log.warning("a copy of this machine was fenced, erase it: address=%s", address)
        await self._lift_fence()  # the other process may have been started in this very directory

    async def _lift_fence(self) -> None:
        if self._data_dir:
            with suppress(OSError):
                await asyncio.to_thread((self._data_dir / files.FENCE_FILE).unlink)

    def _error(self, reason: str, exit_status: int = os.EX_CONFIG) -> FencedError:
        remedy = files.remedy(self._data_dir, "" if self._config.server else self._config.node_name)
        return FencedError(f"this machine is fenced: {reason}. Remedy: {remedy}", exit_status)
