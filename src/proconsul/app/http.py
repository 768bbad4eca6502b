"""Opens the HTTP ports of an agent, and runs the watches of its configuration."""

import os
import ssl
from collections.abc import Callable, Sequence
from functools import partial

from proconsul.agent.agent import Agent
from proconsul.app.secure_ports import SecurePorts
from proconsul.app.socket_directory import SOCKET_MODE, prepare_socket
from proconsul.config.reload import with_reloaded
from proconsul.config.runtime import RuntimeConfig
from proconsul.interfaces.http.api import HandlerResult, Route
from proconsul.interfaces.http.local_writes import shield_local_writes
from proconsul.interfaces.http.response_cache import ResponseCache
from proconsul.interfaces.http.routes import build_api
from proconsul.net.http import HttpLimits, HttpServer, Request
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.shield import WriteShield
from proconsul.settings.agent import AgentConfig
from proconsul.settings.http import Http
from proconsul.settings.network import ListenAddress
from proconsul.util import socket_paths
from proconsul.util.address import host_port
from proconsul.util.errors import ConfigError, ListenError
lazy from proconsul.app.watches import ConfiguredWatch, Watches, parse_plans
lazy from proconsul.audit.calls import RpcAudit
lazy from proconsul.interfaces.console.files import console_routes
lazy from proconsul.interfaces.http.audit import HttpAudit

_NO_TIMEOUT_S = 1e9
"""Stands for no timeout. It is finite, because the server finds its slowest clients by their deadlines."""


class HttpInterface:
    """`await start()`, later `await aclose()`."""

    def __init__(
        self,
        agent: Agent,
        config: RuntimeConfig,
        secure: SecurePorts | None,
        scope: TaskScope,
        audit: RpcAudit | None = None,
    ) -> None:
        """Watches run in `scope`."""
        self._config = config
        self._secure = secure
        api = build_api(agent, config, *_console_routes(config))
        self._api = api
        self._scope = scope
        self._watches: Watches | None = None
        self._is_reload = False
        handler: Callable[[Request], HandlerResult] = api
        admit = api.admit
        if audit is not None:
            audited = HttpAudit(api, audit)
            handler = audited
            admit = audited.admit
        # The shield surrounds the audit log, which then records what an abandoned write has changed.
        self._shield = WriteShield()
        handler = shield_local_writes(api, handler, self._shield)
        self._new_cache = partial(ResponseCache, handler, agent, lambda: agent.tokens.default)
        self._server = HttpServer(
            self._new_cache(),
            admit=admit,
            spools=api.spools,
            is_authorized=api.is_known_to_restore,
            metrics=agent.metrics,
            limits=_limits(config),
        )

    async def start(self) -> None:
        """Listen on all addresses of the configuration. Raises `ConfigError`."""
        addresses = self._config.addresses
        if directory := self._config.unix_sockets.directory:
            path = prepare_socket(directory, socket_paths.HTTP)
            try:
                await self._server.listen_unix(path, mode=int(SOCKET_MODE, 8))
            except OSError as error:
                raise ConfigError(
                    f"unix_sockets.directory: cannot listen in {directory}: {error.strerror}. Let the"
                    " agent write there, or run `proconsul setup` again"
                ) from error
        for address in addresses.http:
            await self._listen(address, None, "http")
        if self._secure is not None:
            for address in addresses.https:
                await self._listen(address, self._secure.https, "https")

    def watch(self, plans: Sequence[ConfiguredWatch]) -> None:
        """Run these watches in place of the former ones."""
        if plans and self._watches is None:
            self._watches = Watches(self._api, self._scope, is_reload=self._is_reload)
        if self._watches is not None:
            self._watches.run(plans)
        self._is_reload = True

    def reload(self, config: AgentConfig) -> None:
        """Applies those of the settings that a reload may change."""
        self._api.config = with_reloaded(self._api.config, config)
        self._server.handler = self._new_cache()  # responses may depend on the settings
        self._server.limits = _limits(config)

    async def aclose(self) -> None:
        """Stop listening, and end what is in flight."""
        await self._server.aclose()
        await self._shield.aclose()

    async def _listen(
        self, address: ListenAddress, tls: Callable[[], ssl.SSLContext] | None, name: str
    ) -> None:
        timeout = self._config.limits.https_handshake_timeout_s
        try:
            if isinstance(address, str):
                sockets = self._config.unix_sockets
                await self._server.listen_unix(
                    address, mode=int(sockets.mode or "755", 8),
                    user=sockets.user, group=sockets.group,
                    tls=tls, handshake_timeout_s=timeout,
                )  # fmt: skip
                return
            configured = (*self._config.addresses.http, *self._config.addresses.https)
            await self._server.listen_tcp(
                *address, configured, tls=tls, handshake_timeout_s=timeout
            )
        except LookupError as error:
            raise ConfigError(f"unix_sockets: {error}") from error
        except OSError as error:
            where = address if isinstance(address, str) else host_port(address)
            raise ListenError(
                f"ports.{name}: cannot listen on {where}: {os.strerror(error.errno or 0)}; is "
                f"another agent running here? Change ports.{name}, addresses.{name} or client_addr",
                address,
            ) from error


def _console_routes(config: AgentConfig) -> list[Route]:
    if not config.ui.enabled:
        return []
    return console_routes(config.ui.content_path, config.ui.dir)


def _limits(config: AgentConfig) -> HttpLimits:
    http = config.http
    return HttpLimits(
        connections_per_client_max=config.limits.http_max_conns_per_client,
        header_bytes_max=max(http.max_header_bytes, 0) or Http().max_header_bytes,
        header_timeout_s=max(http.read_header_timeout_s, 0) or _NO_TIMEOUT_S,
        body_timeout_s=max(http.read_timeout_s, 0) or _NO_TIMEOUT_S,
        write_timeout_s=max(http.write_timeout_s, 0) or _NO_TIMEOUT_S,
        idle_timeout_s=max(http.idle_timeout_s, 0) or _NO_TIMEOUT_S,
    )


def watch_plans(config: AgentConfig) -> list[ConfiguredWatch]:
    """The configured watches. Raises `ConfigError`."""
    if not config.watches:
        return []
    addresses = config.addresses
    return parse_plans(config.watches, has_http=bool(addresses.http or addresses.https))
