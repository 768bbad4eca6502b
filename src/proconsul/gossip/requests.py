"""Sends one request to the gossip port of another agent. memberlist has no such exchange.

The request is a user message in a stream, of a type that Serf does not know. Consul drops it.
"""

import asyncio
import os

from proconsul.gossip.core.memberlist import MemberlistConfig
from proconsul.gossip.transport import GossipTransport
from proconsul.runtime.scheduler import checkpoint
from proconsul.util.address import Address, host_port
from proconsul.util.errors import WireError
from proconsul.wire import memberlist_stream as wire
from proconsul.wire.memberlist_crypto import NONCE_BYTES


async def request(
    config: MemberlistConfig, transport: GossipTransport, to: Address, data: bytes, deadline: float
) -> bytes:
    """Returns the response. Raises `TimeoutError`, or a `ProconsulError` if there is none."""
    message = wire.wrap_stream(
        wire.encode_user_message(wire.REQUEST + data),
        compress=False,
        keyring=config.keyring if config.verify_outgoing else None,
        encryption_version=config.encryption_version,
        nonce=os.urandom(NONCE_BYTES),
    )
    reader = wire.StreamReader(config.keyring, config.verify_incoming)
    response: wire.StreamMessage | None = None
    stream = await transport.open_stream("", to, deadline)
    try:
        async with asyncio.timeout_at(deadline):
            await stream.write(message)
            while response is None and (chunk := await stream.read()):
                response = reader.feed(chunk)
                while response is None and reader.busy:
                    await checkpoint()
                    response = reader.work()
    finally:
        stream.abort()
    if not isinstance(response, wire.UserMessage) or len(response.data) > wire.REQUEST_BYTES_MAX:
        raise WireError(f"{host_port(to)} has no response to the request")
    return response.data
