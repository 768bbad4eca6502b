"""Calls that are too large or never end: each is cut off, and all together are bounded."""

import logging

import pytest

from proconsul.net.stream import Holder, PeerInfo, PushStream, hold_unfinished
from proconsul.net.tcp import connect
from proconsul.rpc.client.connection import PooledConnection, RpcClientStream
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.dialer import Purpose
from proconsul.rpc.limits import SharedLimits
from proconsul.rpc.server.listener import RpcListener
from proconsul.rpc.table import REQUEST_BYTES_MAX
from proconsul.rpc.yamux import progress
from proconsul.runtime.budget import ByteBudget
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import RemoteError
from proconsul.wire.netrpc import encode_request, response_decoder
from tests.support.rpc_support import Service, soon
from tests.support.waiting import until
from tests.unit.rpc.client.test_pool import S1, MemoryDialer

pytestmark = pytest.mark.deadline(60)


class Connection:
    def __init__(self, name: str, unfinished: ByteBudget[Holder]) -> None:
        self.peer = PeerInfo((name, 1))
        self._unfinished = unfinished
        self.aborted = False

    def abort(self) -> None:
        self.aborted = True
        hold_unfinished(self._unfinished, self, 0)


def test_when_all_connections_hold_too_much_the_largest_is_dropped(
    caplog: pytest.LogCaptureFixture,
) -> None:
    unfinished = ByteBudget[Holder](100)
    small, large, late = (Connection(name, unfinished) for name in ("small", "large", "late"))
    hold_unfinished(unfinished, small, 30)
    hold_unfinished(unfinished, large, 60)
    hold_unfinished(unfinished, late, 10)
    assert not large.aborted
    with caplog.at_level(logging.ERROR, "proconsul.rpc"):
        hold_unfinished(unfinished, late, 20)
    assert (small.aborted, large.aborted, late.aborted) == (False, True, False)
    assert unfinished.total == 50
    assert "from=large:1" in caplog.text


async def dialled(listener: RpcListener, purpose: Purpose = Purpose.RPC_SINGLE) -> PushStream:
    stream = await connect(listener.address, soon())
    await stream.write(bytes((purpose.type_byte or 0,)))
    return stream


async def test_a_call_larger_than_its_method_needs_gets_an_error() -> None:
    service = Service()
    async with service.listening() as listener:
        stream = await dialled(listener)
        body = b"\xdb" + (REQUEST_BYTES_MAX + 1).to_bytes(4, "big") + bytes(REQUEST_BYTES_MAX)
        stream.write_nowait(encode_request("Status.Leader", 7, body))
        decoder = response_decoder()
        while (response := decoder.next()) is None:
            decoder.feed(await stream.read())
        assert response.seq == 7
        assert response.error == "the request of Status.Leader is larger than 1048576 bytes"
        assert service.calls == []
        stream.abort()


def _text_of(size: int) -> bytes:
    return b"\xdb" + size.to_bytes(4, "big") + bytes(size)


@pytest.mark.parametrize(
    ("method", "error"),
    [
        ("KVS.Apply", r"raise limits\.kv_max_value_size or limits\.txn_max_req_len on the servers"),
        ("ACL.TokenBatchRead", r"the request of ACL\.TokenBatchRead is larger than 8454144 bytes"),
    ],
)
async def test_a_caller_that_is_still_sending_a_huge_value_gets_the_reason(
    method: str, error: str
) -> None:
    service = Service()
    async with service.listening() as listener:
        connection = PooledConnection(await dialled(listener, Purpose.RPC_MULTI), 0.0, 1)
        with pytest.raises(RemoteError, match=error):
            await connection.call(method, _text_of(9_000_000), soon())
        assert service.calls == []
        await connection.aclose()


async def test_a_server_accepts_the_values_that_its_own_limits_allow() -> None:
    service = Service(shared=SharedLimits(value_bytes_max=3_000_000))
    async with service.listening() as listener:
        stream = await dialled(listener)
        stream.write_nowait(encode_request("KVS.Apply", 1, _text_of(3_000_000)))
        await until(lambda: service.calls == ["KVS.Apply"])
        stream.abort()


async def test_a_message_that_does_not_end_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "STALL_S", 0.05)
    async with Service().listening() as listener:
        stream = await dialled(listener)
        assert await RpcClientStream(stream).call("Test.Echo", b"\x05") == b"\x05"
        await stream.write(encode_request("Test.Echo", 2, b"\xa5never")[:-1])
        assert await stream.read() == b""
        await stream.aclose()


async def test_our_own_calls_are_refused_before_they_are_sent() -> None:
    pool = ConnectionPool(MemoryDialer(Service()), Metrics())
    with pytest.raises(RemoteError, match="larger than 1048576 bytes"):
        await pool.rpc(S1, "Status.Leader", bytes(REQUEST_BYTES_MAX + 1), soon())
    await pool.aclose()
