"""Limits on what a server responds in a second, as Consul has them since 1.14."""

import logging

import pytest

from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import RetryElsewhereError, RetryLaterError
from proconsul.rpc import methods
from proconsul.rpc.limits import RequestLimits
from proconsul.rpc.routing.outcome import may_repeat
from proconsul.rpc.table import Method
from proconsul.settings.limits import Rates
from proconsul.telemetry.metrics import Metrics

READ = methods.KVS_GET
WRITE = methods.KVS_APPLY


class Limited:
    """A server whose requests all come at one moment."""

    def __init__(self, rates: Rates, *, leads: bool = False) -> None:
        self.metrics = Metrics()
        self.limits = RequestLimits(self.metrics, lambda: leads, rates)

    def admitted(self, method: Method, of: int = 1000) -> int:
        count = 0
        for _ in range(of):
            try:
                self.limits.admit(method, ("192.0.2.1", 5))
            except RetryElsewhereError:
                continue
            count += 1
        return count


@pytest.mark.virtual_time
async def test_reads_and_writes_are_counted_apart_with_ten_seconds_worth_together() -> None:
    server = Limited(Rates("enforcing", read_rate=10, write_rate=5))
    assert server.admitted(methods.KVS_GET) == 100
    assert server.admitted(methods.KVS_APPLY) == 50


@pytest.mark.virtual_time
async def test_calls_that_control_access_have_a_limited_reserve() -> None:
    server = Limited(Rates("enforcing", read_rate=10, write_rate=5))
    assert server.admitted(methods.KVS_APPLY) == 50
    assert server.admitted(methods.ACL_TOKEN_DELETE) == 50


@pytest.mark.virtual_time
async def test_a_permissive_server_refuses_nothing_and_logs_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.DEBUG)
    server = Limited(Rates("permissive", read_rate=0, write_rate=0))
    assert server.admitted(methods.KVS_APPLY, of=1) == 1
    (counter,) = server.metrics.summary()["Counters"]
    assert counter["Name"] == "consul.rpc.rate_limit.exceeded"
    assert counter["Labels"] == {
        "limit_type": "global/write", "op": "KVS.Apply", "mode": "permissive",
    }  # fmt: skip
    assert [record.getMessage() for record in caplog.records if "rate_limit" in record.name] == [
        "RPC exceeded allowed rate limit: rpc=KVS.Apply source_addr=192.0.2.1:5"
        " limit_type=global/write limit_enforced=false"
    ]


@pytest.mark.parametrize(
    "rates", [Rates("disabled", read_rate=0, write_rate=0), Rates("enforcing")]
)
@pytest.mark.virtual_time
async def test_a_disabled_limit_and_a_negative_one_are_none(rates: Rates) -> None:
    server = Limited(rates)
    assert server.admitted(methods.KVS_GET) == server.admitted(methods.KVS_APPLY) == 1000


@pytest.mark.virtual_time
async def test_requests_that_repair_a_cluster_are_admitted() -> None:
    server = Limited(Rates("enforcing", read_rate=0, write_rate=0))
    assert server.admitted(methods.STATUS_LEADER) == 1000
    assert server.admitted(methods.OPERATOR_RAFT_REMOVE_PEER_BY_ADDRESS) == 1000


@pytest.mark.virtual_time
async def test_only_a_write_at_the_leader_is_not_worth_trying_elsewhere() -> None:
    leader = Limited(Rates("enforcing", read_rate=0, write_rate=0), leads=True).limits
    with pytest.raises(RetryElsewhereError):
        leader.admit(READ)
    with pytest.raises(RetryLaterError):
        leader.admit(WRITE)
    with pytest.raises(RetryElsewhereError):
        Limited(Rates("enforcing", write_rate=0)).limits.admit(WRITE)


def test_a_client_agent_queries_another_server() -> None:
    error = remote_error(str(RetryElsewhereError()))
    assert may_repeat(WRITE, error)


@pytest.mark.virtual_time
async def test_a_reload_changes_the_limits_and_keeps_what_was_used_of_the_others() -> None:
    server = Limited(Rates("enforcing", read_rate=1, write_rate=1))
    assert server.admitted(methods.KVS_GET) == server.admitted(methods.KVS_APPLY) == 10
    server.limits.change(Rates("enforcing", read_rate=2, write_rate=1))
    assert server.admitted(methods.KVS_GET) == 20
    assert server.admitted(methods.KVS_APPLY) == 0
