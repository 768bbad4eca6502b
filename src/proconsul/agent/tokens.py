"""The agent's own tokens (`agent/token/store.go`), which may change while it runs.

They come from the configuration or, at run time, from `/v1/agent/token/`. If `acl.enable_token_persistence`
is set, the latter survive a restart in `acl-tokens.json`. Callers must read a token at every use and not keep
a copy.
"""

import asyncio
import hmac
import json
import logging
from collections.abc import Callable, Mapping
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from proconsul.runtime import atomic_file, regular_file
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent")

FILE = "acl-tokens.json"
_FILE_BYTES_MAX = 1 << 16


class AgentTokenKind(StrEnum):
    """The token's name in the configuration, in files and in URLs."""

    DEFAULT = "default"
    """For requests without a token."""
    AGENT = "agent"
    """For the agent's own calls, above all for anti-entropy."""
    AGENT_MASTER = "agent_master"
    """Gives access to this agent's endpoints when no server can be reached. Servers do not know it."""
    REPLICATION = "replication"
    """For servers of a secondary datacenter, which copy data from the primary."""
    DNS = "dns"
    """For DNS questions."""
    REGISTRATION = "config_file_service_registration"
    """For the services and checks in configuration files that have no token of their own."""


KIND_BY_URL = {kind.value: kind for kind in AgentTokenKind} | {
    "acl_token": AgentTokenKind.DEFAULT,
    "acl_agent_token": AgentTokenKind.AGENT,
    "acl_agent_master_token": AgentTokenKind.AGENT_MASTER,
    "acl_replication_token": AgentTokenKind.REPLICATION,
    "agent_recovery": AgentTokenKind.AGENT_MASTER,
}
"""Includes the names of Consul before 1.4, and one of Consul 1.11."""


class TokensError(ProconsulError):
    """The tokens' file cannot be written."""


class _Held(NamedTuple):
    token: str
    by_api: bool


class AgentTokens:
    """The tokens as of now."""

    def __init__(self, directory: Path | None = None) -> None:
        """`directory` is the data directory if tokens are to be kept there."""
        self._path = None if directory is None else directory / FILE
        self._held = {kind: _Held("", by_api=False) for kind in AgentTokenKind}
        self._replacing = asyncio.Lock()
        self._subscribers: dict[Callable[[AgentTokenKind], None], None] = {}

    @property
    def default(self) -> str:
        """For requests without a token; empty is the anonymous one."""
        return self._held[AgentTokenKind.DEFAULT].token

    @property
    def agent(self) -> str:
        """For the agent's own calls: the default token if there is no other."""
        return self._held[AgentTokenKind.AGENT].token or self.default

    @property
    def replication(self) -> str:
        """For what a secondary datacenter copies from the primary."""
        return self._held[AgentTokenKind.REPLICATION].token

    @property
    def dns(self) -> str:
        """For DNS questions: the default token if there is no other."""
        return self._held[AgentTokenKind.DNS].token or self.default

    @property
    def registration(self) -> str:
        """For the definitions in configuration files."""
        return self._held[AgentTokenKind.REGISTRATION].token

    def of(self, kind: AgentTokenKind) -> str:
        """Returns the token of exactly this kind, or "" if there is none."""
        return self._held[kind].token

    def is_agent_master(self, token: str) -> bool:
        """Whether it is the agent's master token. Always False for an empty token."""
        master = self._held[AgentTokenKind.AGENT_MASTER].token
        return bool(token) and hmac.compare_digest(
            token.encode("utf-8", "surrogateescape"), master.encode("utf-8", "surrogateescape")
        )

    def subscribe(self, callback: Callable[[AgentTokenKind], None]) -> Callable[[], None]:
        """Call `callback` after every change of a token, until the returned function is called."""
        self._subscribers[callback] = None
        return lambda: self._subscribers.pop(callback, None)

    def load(
        self, configured: Mapping[AgentTokenKind, str], kept: Mapping[AgentTokenKind, str]
    ) -> None:
        """Take over the configuration's tokens, except where the file (`read`) has one."""
        for kind in AgentTokenKind:
            in_file = kept.get(kind, "")
            in_config = configured.get(kind, "")
            if in_file and in_config:
                log.warning(
                    '"%s" token present in both the configuration and persisted token store, '
                    "using the persisted token",
                    kind.value,
                )
            self._hold(kind, _Held(in_file or in_config, by_api=bool(in_file)))

    async def replace(self, kind: AgentTokenKind, token: str) -> bool:
        """Replaces a token at run time, in the file first. Returns False if it was the same already.

        Raises `TokensError`, and leaves the token as it was.
        """
        async with self._replacing:
            new = _Held(token, by_api=True)
            await asyncio.to_thread(self._save, {**self._held, kind: new})
            return self._hold(kind, new)

    def _hold(self, kind: AgentTokenKind, held: _Held) -> bool:
        changed = self._held[kind] != held
        self._held[kind] = held
        if changed:
            for callback in list(self._subscribers):
                callback(kind)
        return changed

    # -- the file --------------------------------------------------------------------------

    def read(self) -> dict[AgentTokenKind, str]:
        """Returns the tokens in the file. If it cannot be read, the agent starts without them."""
        if self._path is None:
            return {}
        try:
            value = json.loads(regular_file.read(self._path, _FILE_BYTES_MAX))
            # Consul has written this name since 1.11, and reads both.
            if recovery := value.get("agent_recovery"):
                value[AgentTokenKind.AGENT_MASTER.value] = recovery
            return {
                kind: str(value[kind.value]) for kind in AgentTokenKind if value.get(kind.value)
            }
        except FileNotFoundError:
            return {}
        except (OSError, ValueError, AttributeError, RecursionError) as error:
            log.warning("unable to load persisted tokens: path=%s error=%s", self._path, error)
            return {}

    def _save(self, tokens_held: Mapping[AgentTokenKind, _Held]) -> None:
        """Write the tokens that were set at run time to the file, if there is one."""
        if self._path is None:
            return
        tokens = {
            kind.value: held.token
            for kind, held in tokens_held.items()
            if held.token and held.by_api
        }
        try:
            atomic_file.replace(self._path, json.dumps(tokens))
        except OSError as error:
            log.warning("failed to persist tokens: path=%s error=%s", self._path, error)
            raise TokensError(f"Failed to persist tokens - {error}") from error
