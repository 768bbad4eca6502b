"""Keeps the tokens of an enrolled machine valid. It runs on every agent with the managed CA.

A lost token comes back with the same secret. A deleted one is replaced by a new secret, which is on disk
before any server sees it. A token that an operator has set instead is left alone. The tokens of
`services add` and a branch's management token come back too, but are not replaced, since they are in files
that the agent may not write.

See docs/design/certificates.md.
"""

import asyncio
import logging
import random
import time
import uuid
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from proconsul.domain.enrolment.grants import service_kind
from proconsul.domain.enrolment.machines import (
    PROCESS_ROLES,
    TOKEN_KINDS,
    is_replaceable,
)
from proconsul.domain.enrolment.token_claims import HeldToken, TokenClaim, TokenWatch
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.token_ledger import token_hash
from proconsul.enrolment.token_recovery import token_file
from proconsul.enrolment.token_recovery.token_file import OwnTokens
from proconsul.net.tls_config import TlsContexts
from proconsul.pki.token_claims import sign_claim
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.backoff import Backoff
from proconsul.util.errors import ProconsulError
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.agent")

RETRY_S_MIN = 0.25
RETRY_S_MAX = 5.0
WAIT_NS = 120 * 10**9
CALL_S = 15.0
UPGRADE_POLL_S = 30.0
"""Servers of Consul log every call that they do not know."""


@dataclass(frozen=True, slots=True)
class TokenUser:
    """What the keeper needs of its agent."""

    in_use: Callable[[], Mapping[str, str]]
    """Returns the secrets by kind. An Envoy's is that of its registration, an entrance's of its query."""
    replace: Callable[[str, str], Awaitable[object]]
    """Takes a kind and its new secret."""
    resume: Callable[[], None]
    """Repeats what has failed for lack of a token."""
    services: Callable[[], Mapping[str, str]] = dict
    """Returns the secrets that `services add` has configured, by service."""


class TokenKeeper:
    """`run` works until it is cancelled."""

    def __init__(self, tls: TlsContexts, call: RpcCaller, data_dir: Path, agent: TokenUser) -> None:
        self._tls = tls
        self._call = call
        self._data_dir = data_dir
        self._agent = agent
        self._own = OwnTokens()
        self._foreign: set[HeldToken] = set()
        """The tokens in use that the primary did not list as this machine's."""
        self._logged = LogDeduplicator()
        self._watching: asyncio.Timeout | None = None

    def restart_watch(self) -> None:
        """Starts the watch again, so that it covers the tokens of a reload, or asks a new primary."""
        if self._watching and not self._watching.expired():
            self._watching.reschedule(0)

    async def run(self) -> None:
        """Watches the tokens, and claims them while any is missing."""
        self._own = await asyncio.to_thread(token_file.read, self._data_dir)
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX, jitter=0.5, rng=random.SystemRandom())
        index = 0
        missing = False
        while True:
            try:
                await self._replace_retired()
                was_missing = missing
                index, missing = await self._watch(index)
                if was_missing and not missing:
                    self._agent.resume()
                if not missing and all(row.is_own or row in self._foreign for row in self._held()):
                    backoff.reset()
                    continue
                await self._claim()
            except UnknownMethodError:
                await asyncio.sleep(UPGRADE_POLL_S)
            except (ProconsulError, OSError) as error:
                if (
                    missing
                    and backoff.failures > 3
                    and self._logged.should_log(str(error), time.monotonic())
                ):
                    log.warning("cannot regain this machine's tokens: %s", str(error) or "timeout")
            index = 0
            await backoff.wait()

    def _held(self) -> tuple[HeldToken, ...]:
        own = self._own
        secrets = own.secrets | {
            kind: secret
            for kind, secret in self._agent.in_use().items()
            if secret and token_hash(secret) not in own.retired
        }
        of_roles = (
            HeldToken(kind, secrets[kind], secrets[kind] == own.secrets.get(kind))
            for kind in TOKEN_KINDS
            if kind in secrets
        )
        services = self._agent.services().items()
        return *of_roles, *(
            HeldToken(service_kind(name), secret, True) for name, secret in services
        )

    async def _watch(self, index: int) -> tuple[int, bool]:
        """Returns the index of the ACLs, and whether a token is missing that a claim may bring back."""
        request = TokenWatch(
            held=tuple(row for row in self._held() if row not in self._foreign),
            allow_stale=True,
            min_query_index=index,
            max_query_time_ns=WAIT_NS,
        )
        try:
            async with asyncio.timeout(None) as self._watching:
                response = await self._call(methods.MACHINES_MISSING_TOKENS, request)
        finally:
            self._watching = None
        return max(response.index, 1), bool(response.kinds)  # 0 would never block

    async def _claim(self) -> None:
        held = self._held()
        secrets = dict(self._own.secrets)
        retired = list(self._own.retired)
        claim = TokenClaim(held=held, retired=self._own.retired)
        claim = sign_claim(claim, self._tls.certificate_pem, self._tls.key_pem)
        async with asyncio.timeout(CALL_S):
            result = await self._call(methods.MACHINES_CLAIM_TOKENS, claim)
        for row in (row for row in held if is_replaceable(row.kind)):
            if row.kind in result.accessors:
                secrets[row.kind] = row.secret
            elif row.kind in result.refused and secrets.get(row.kind, row.secret) == row.secret:
                log.warning("the %s token of this machine was deleted, and is replaced", row.kind)
                secrets[row.kind] = str(uuid.uuid4())
                retired.append(token_hash(row.secret))
            else:
                self._foreign.add(row)
        if (own := OwnTokens(secrets, tuple(retired))) != self._own:
            await asyncio.to_thread(token_file.write, self._data_dir, own)
            self._own = own
        for kind in sorted(self._outdated().intersection(result.accessors, PROCESS_ROLES)):
            log.error(
                "the %s still has its deleted token: write the SecretID from `proconsul acl token"
                " read -id %s` to /etc/proconsul/tokens/%s, and run `systemctl restart"
                " proconsul-%s`", kind, result.accessors[kind], kind, kind,
            )  # fmt: skip

    def _outdated(self) -> set[str]:
        in_use = self._agent.in_use().items()
        return {kind for kind, secret in in_use if token_hash(secret) in self._own.retired}

    async def _replace_retired(self) -> None:
        """Switches to the new secrets, except for other processes, whose files the agent cannot write."""
        for kind in sorted(self._outdated().intersection(self._own.secrets) - set(PROCESS_ROLES)):
            await self._agent.replace(kind, self._own.secrets[kind])
