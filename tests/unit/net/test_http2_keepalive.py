"""The keepalive of HTTP/2 measures the peer's silence, and not how busy we are."""

import asyncio

import pytest
from h2.connection import H2Connection
from h2.settings import SettingCodes

from proconsul.net.http2 import Http2Driver
from proconsul.runtime.scheduler import running_scheduler, throttle
from tests.support.memory_stream import memory_pair


@pytest.mark.virtual_time
async def test_a_frame_that_waits_for_the_scheduler_is_not_silence(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    (ours, theirs) = memory_pair()
    peer = H2Connection()
    settings = {SettingCodes.MAX_HEADER_LIST_SIZE: 4096}
    driver = Http2Driver(ours, settings, stall_s=60, keepalive_s=(30, 20))
    receiving = asyncio.create_task(throttle(driver.receive(lambda _: None)))
    peer.initiate_connection()
    await theirs.write(peer.data_to_send())
    await asyncio.sleep(31)
    with monkeypatch.context() as overload:
        later = asyncio.get_running_loop().call_later
        overload.setattr(running_scheduler(), "has_time", lambda: False)
        overload.setattr(running_scheduler(), "defer", lambda callback, _flow: later(25, callback))
        peer.receive_data(await theirs.read())
        await theirs.write(peer.data_to_send())  # the response to the ping
        await asyncio.sleep(24)
    await asyncio.sleep(10)
    assert not receiving.done()
    with pytest.raises(TimeoutError):  # now the peer is silent
        await receiving
