"""The settings of the HTTP API and of the console."""

from collections.abc import Mapping
from typing import Annotated

from proconsul.settings.declare import Block, Setting, SettingGroup, derived
from proconsul.settings.rules import cidrs, is_zero


def _content_path(_key: str, path: str) -> str:
    return f"/{path.strip('/')}/"


class Http(SettingGroup, frozen=True):
    block = Block("http_config.{}", debug="HTTP{}")

    allow_write_http_from: Annotated[tuple[str, ...], Setting(rule=cidrs, debug="{}")] = ()
    """The networks, as CIDRs, from which requests that write are accepted. An empty list accepts all."""
    block_endpoints: tuple[str, ...] = ()
    """Prefixes of API paths that get 403, such as `/v1/snapshot`."""
    max_header_bytes: Annotated[int, Setting(reloadable=True)] = 64 * 1024
    """The size of a request's line and headers. A reload affects new connections."""
    read_header_timeout_s: Annotated[float, Setting(reloadable=True)] = 10.0
    """The time for sending a request's headers. 0 is no limit."""
    read_timeout_s: Annotated[float, Setting(reloadable=True)] = 60.0
    """The time for sending a request's body. 0 is no limit."""
    write_timeout_s: Annotated[float, Setting(reloadable=True)] = 60.0
    """How long a client may take to receive the next 64 KiB of a response. It does not shorten blocking
    queries. 0 is no limit."""
    idle_timeout_s: Annotated[float, Setting(reloadable=True)] = 300.0
    """How long a connection stays open without a request. 0 is no limit."""
    response_headers: Mapping[str, str] = {}
    """Headers that are added to every response, for example for CORS."""
    use_cache: bool = True
    """Lets `?cached` use the agent's cache."""


class UnixSockets(SettingGroup, frozen=True):
    block = Block("unix_sockets.{}", debug="UnixSocket{}")

    user: str = ""
    """Their owner."""
    group: str = ""
    """Their group."""
    mode: str = ""
    """Their permissions, in octal. Default: 755 for HTTP, and by the umask for gRPC."""
    directory: Annotated[str, Setting(debug="")] = ""
    """Also serves HTTP and gRPC at `proconsul-http.sock` and `proconsul-grpc.sock` in this directory, to all
    users who can enter it. Only the agent's user may have write access. `setup` sets it for Envoys."""


class Ui(SettingGroup, frozen=True):
    """The console. `content_path` begins and ends with a slash, and `dir` implies `enabled`."""

    block = Block("ui_config.{}", debug="UI{}")

    enabled: Annotated[bool, Setting(alias="ui", debug="EnableUI")] = False
    """Serves the console on the ports of the HTTP API."""
    content_path: Annotated[
        str, Setting(alias="ui_content_path", default_if=is_zero, rule=_content_path)
    ] = "/ui/"
    """The path of the console."""
    dir: Annotated[str, Setting(alias="ui_dir")] = ""
    """A directory whose files are served instead of the console."""


class ProxyHeader(SettingGroup, frozen=True):
    block = Block("ui_config.metrics_proxy.add_headers[].{}", reloadable=True)

    name: str = ""
    """The name of a header for the backend, such as `Authorization`. `add_headers` is a list of blocks."""
    value: str = ""
    """Its value, which clients never see."""


class UiMetrics(SettingGroup, frozen=True):
    """The console's metrics proxy. `base_url` has no slash at its end. If it is empty, the proxy is off."""

    block = Block("ui_config.metrics_proxy.{}", debug="", reloadable=True)

    provider: Annotated[str, Setting("ui_config.metrics_provider")] = ""
    """`prometheus` lets the console also show [past traffic](../how-to/monitoring.md#see-the-traffic),
    through the metrics proxy."""
    base_url: str = ""
    """The URL to which the agent forwards the console's queries, such as `http://prometheus:9090`."""
    path_allowlist: tuple[str, ...] = ()
    """The exact paths on the backend that may be requested. Default: with `prometheus`, `/api/v1/query` and
    `/api/v1/query_range` below the URL; otherwise all below it."""
    add_headers: Annotated[Mapping[str, str], derived(ProxyHeader, secret=True)] = {}
    """The names are in lower case."""

    @property
    def has_prometheus(self) -> bool:
        return self.provider == "prometheus" and bool(self.base_url)
