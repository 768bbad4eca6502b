"""The arguments of `builtin/lua` and `builtin/wasm`, which run the operator's code in a proxy.

A required Lua script that raises an error causes status 500, unless `bodyChunks()` has already passed the
request on. The dynamic metadata `consul` is missing with `SanitizeXForwardedClientCert`. A peer's requests
have it only if our mesh gateway has ended their TLS, and the service has no `MaxInboundConnections`. Envoy
notices a Wasm file that was missing only after a restart.
"""

import re
from collections.abc import Iterator
from typing import Any, override

from msgspec import field

from proconsul.domain.mesh.config_entries.extensions.arguments import (
    SECOND_NS,
    ArgumentBlock,
    ExtensionCallee,
    ExtensionRetries,
    ExtensionService,
    ExtensionTarget,
    FilterArguments,
    choice_problems,
)
from proconsul.domain.mesh.config_entries.extensions.scope import HTTP, INBOUND, OUTBOUND, TCP

DOWNLOAD_S_MAX = 120
"""During a download, Envoy keeps the earlier listener, with its authorizers and its intentions for TCP."""


class LuaArguments(FilterArguments, frozen=True):
    """Consul reads `Listener`, and its manual names `ListenerType`, so both work."""

    listener: str = ""
    script: str = ""

    @override
    def problems(self) -> Iterator[str]:
        yield from super().problems()
        listener = self.listener or self.listener_type
        yield from choice_problems("Listener", listener, INBOUND, OUTBOUND)
        yield from choice_problems("ListenerType", self.listener_type, "", listener)
        if not self.script:
            yield "Script is required"


class WasmFile(ArgumentBlock, frozen=True):
    """A module on the proxy's machine."""

    filename: str = ""


class WasmUri(ArgumentBlock, frozen=True):
    """The URL of a module, and the service that has it."""

    service: ExtensionService = ExtensionService()
    uri: str = field(default="", name="URI")
    timeout_ns: int = SECOND_NS

    @override
    def problems(self) -> Iterator[str]:
        if not (self.service.name and self.uri):
            yield "both Service.Name and URI are required"
        yield from ExtensionTarget(self.service, timeout_ns=self.timeout_ns).problems()


class WasmDownload(ArgumentBlock, frozen=True):
    """A module that Envoy downloads."""

    http_uri: WasmUri = field(default=WasmUri(), name="HttpURI")
    sha256: str = field(default="", name="SHA256")
    retry_policy: ExtensionRetries | None = None

    @property
    def longest_s(self) -> float:
        """An upper bound for all attempts and the pauses between them."""
        policy = self.retry_policy or ExtensionRetries()
        retries = policy.num_retries or 1
        pauses = policy.retry_back_off
        pause_ns = pauses.max_interval_ns or 10 * pauses.base_interval_ns
        return ((retries + 1) * self.http_uri.timeout_ns + retries * pause_ns) / SECOND_NS

    @override
    def problems(self) -> Iterator[str]:
        if not re.fullmatch("[0-9a-fA-F]{64}", self.sha256):
            yield "SHA256 must be the module's checksum in 64 hexadecimal digits"


class WasmCode(ArgumentBlock, frozen=True):
    """The source of a module."""

    local: WasmFile = WasmFile()
    remote: WasmDownload | None = None

    @override
    def problems(self) -> Iterator[str]:
        if bool(self.local.filename) == bool(self.remote):
            yield "exactly one of Local.Filename and Remote must be set"


class WasmEnvironment(ArgumentBlock, frozen=True):
    """The environment variables that a module sees."""

    host_env_keys: list[str] = field(default_factory=list)
    key_values: dict[str, str] = field(default_factory=dict)


class WasmMachine(ArgumentBlock, frozen=True):
    """The block `VmConfig`."""

    vm_id: str = ""
    runtime: str = ""
    code: WasmCode = WasmCode()
    configuration: str = ""
    environment_variables: WasmEnvironment | None = None

    @override
    def problems(self) -> Iterator[str]:
        return choice_problems("Runtime", self.runtime, "", "v8", "wamr", "wavm", "wasmtime")


class WasmRestrictions(ArgumentBlock, frozen=True):
    """The functions of the ABI that a module may use. Only the keys count."""

    allowed_capabilities: dict[str, Any] = field(default_factory=dict)


class WasmPlugin(ArgumentBlock, frozen=True):
    """The block `PluginConfig`."""

    name: str = ""
    root_id: str = ""
    vm_config: WasmMachine = WasmMachine()
    configuration: str = ""
    capability_restriction_configuration: WasmRestrictions = WasmRestrictions()


class WasmArguments(FilterArguments, frozen=True):
    """`protocol` selects an HTTP filter or a network filter."""

    protocol: str = ""
    plugin_config: WasmPlugin = WasmPlugin()

    @property
    @override
    def callee(self) -> ExtensionCallee | None:
        remote = self.plugin_config.vm_config.code.remote
        return ExtensionCallee(ExtensionTarget(remote.http_uri.service), HTTP) if remote else None

    def check_download(self) -> None:
        """Raises ValueError if it may take too long. An entry that Consul has stored still works."""
        remote = self.plugin_config.vm_config.code.remote
        if remote and remote.longest_s > DOWNLOAD_S_MAX:
            raise ValueError(
                f"the download may delay new authorizers and intentions for {remote.longest_s:.0f}s, "
                f"and the limit is {DOWNLOAD_S_MAX}s: lower Timeout, NumRetries or MaxInterval"
            )

    @override
    def problems(self) -> Iterator[str]:
        yield from super().problems()
        yield from choice_problems("ListenerType", self.listener_type, INBOUND, OUTBOUND)
        yield from choice_problems("Protocol", self.protocol, HTTP, TCP)
