"""Limits on connections, requests and waits."""

from typing import Annotated

from proconsul.settings.declare import Block, Setting, SettingGroup
from proconsul.settings.rules import at_least, is_not_positive, is_zero, one_of, positive

_MODE = one_of(
    ("disabled", "permissive", "enforcing"),
    '{key}: "{value}" is not one of disabled, permissive, enforcing',
    'Use "permissive" to see what would be refused, "enforcing" to refuse it',
)
_SIZE = at_least(
    0, "{key} cannot be {value}, a size is not negative", "Correct it, or leave it out"
)
_FETCHES = positive("Leave it out", "{key} must be strictly positive, was: {value}")


class Rates(SettingGroup, frozen=True):
    """How many requests a server handles per second."""

    block = Block("limits.request_limits.{}", debug="", reloadable=True)

    mode: Annotated[str, Setting(default_if=is_zero, rule=_MODE)] = "disabled"
    """On servers: `disabled`, `permissive` or `enforcing`. `permissive` counts and logs (DEBUG) requests
    beyond the rates. `enforcing` refuses them: with 429 if another server may answer, which a client agent
    tries by itself, and with 503 for writes at the leader. Calls of `operator` and `status` are never
    refused, and those that control access have [a reserve](divergence.md#limits)."""
    read_rate: float = -1.0
    """The reads per second of one server. A negative rate is no limit, and 0 refuses all."""
    write_rate: float = -1.0
    """The writes per second of one server. A negative rate is no limit, and 0 refuses all."""


class Limits(SettingGroup, frozen=True):
    block = Block("limits.{}")

    http_max_conns_per_client: Annotated[int, Setting(reloadable=True)] = 200
    """The HTTP connections of one address. 0 is no limit. A reload affects new connections."""
    rpc_client_timeout_s: float = 0.0
    """How long a client waits for the response of a server, in addition to the wait of a blocking query.
    It waits longer while the call makes progress. Default: 15 seconds."""
    https_handshake_timeout_s: Annotated[float, Setting(default_if=is_not_positive)] = 5.0
    """The time for the TLS handshake of HTTPS."""
    rpc_max_conns_per_client: Annotated[int, Setting(reloadable=True)] = 100
    """The connections of one client to the server port. 0 is no limit. A reload affects new connections."""
    rpc_handshake_timeout_s: Annotated[float, Setting(default_if=is_not_positive)] = 5.0
    """The time for the first byte and the TLS handshake at the server port."""
    rpc_rate: Annotated[
        float, Setting(default_if=is_not_positive, reloadable=True, debug="RPCRateLimit")
    ] = -1.0
    """The calls per second that this agent makes to servers. Further ones get 429. 0 or less is no limit.
    Calls that control access have [a reserve](divergence.md#limits)."""
    rpc_max_burst: Annotated[int, Setting(default_if=is_not_positive, reloadable=True)] = 1000
    """How many of these calls may come in a burst."""
    kv_max_value_size: Annotated[int, Setting(rule=_SIZE)] = 512 * 1024
    """The bytes of one value in the key-value store."""
    txn_max_req_len: Annotated[int, Setting(rule=_SIZE)] = 512 * 1024
    """The bytes of one transaction."""
    request_limits: Rates = Rates()

    @property
    def value_bytes_max(self) -> int:
        """The size of the largest write to the key-value store."""
        return max(self.kv_max_value_size, self.txn_max_req_len)


class BlockingLimits(SettingGroup, frozen=True):
    # Topic: Queries
    default_s: Annotated[float, Setting("default_query_time", debug="DefaultQueryTime")] = 300.0
    """How long a [blocking query](http-api.md#blocking-queries) without `?wait` waits."""
    max_s: Annotated[float, Setting("max_query_time", debug="MaxQueryTime")] = 600.0
    """The upper limit of `?wait`."""


class Performance(SettingGroup, frozen=True):
    block = Block("performance.{}")

    rpc_hold_timeout_s: float = 7.0
    """How long a call waits for a leader before it fails."""
    leave_drain_time_s: Annotated[float, Setting(default_if=is_not_positive)] = 5.0
    """How long a leaving server goes on answering, while clients move to others."""
    grpc_keepalive_interval_s: Annotated[float, Setting(default_if=is_not_positive, debug="")] = (
        30.0
    )
    """A silent Envoy gets a ping after this time."""
    grpc_keepalive_timeout_s: Annotated[float, Setting(default_if=is_not_positive, debug="")] = 20.0
    """It is disconnected unless it responds within this time."""
    enable_xds_load_balancing: Annotated[
        bool, Setting(alias="enable_xds_load_balancing", debug="")
    ] = True
    """A server with more than its share of the proxies without agents sends some to other servers. Turn it
    off if a load balancer is in front of the servers."""


class CacheOptions(SettingGroup, frozen=True):
    """How often one entry in the agent's cache may be fetched."""

    block = Block("cache.{}", debug="Cache.{}", reloadable=True)

    entry_fetch_rate: Annotated[float | None, Setting(written_as=float, rule=_FETCHES)] = None
    """How often one entry may be refreshed per second. Default: no limit."""
    entry_fetch_max_burst: Annotated[int, Setting(rule=_FETCHES)] = 2
    """How many refreshes of one entry may come in a burst."""
