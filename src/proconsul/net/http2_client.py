"""Sends one HTTP/2 request on a new connection, to a server that may be hostile."""

import asyncio
from collections.abc import AsyncGenerator, Sequence

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import H2Error
from h2.settings import SettingCodes, Settings

from proconsul.net.http2 import FRAME_BYTES_MAX, FRAME_HEADER_BYTES, limit_settings
from proconsul.runtime.scheduler import checkpoint
from proconsul.util.errors import WireError

OVERHEAD_BYTES_MAX = 64 << 10
"""The limit for headers and control frames, which cost far more time per byte than the body."""
_DATA = 0
_GOAWAY = 7
_STREAM = 1


async def exchange(
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    fields: Sequence[tuple[bytes, bytes]],
    body: bytes,
) -> AsyncGenerator[dict[bytes, bytes] | bytes]:
    """Yields the headers, the parts of the body, and the trailers if there are any.

    `fields` begin with the pseudo-headers. Raises OSError, and ValueError if the response is invalid.
    """
    http2 = H2Connection(H2Configuration(validate_inbound_headers=False))
    http2.local_settings = Settings(client=True, initial_values={SettingCodes.ENABLE_PUSH: 0})
    unsent = memoryview(body)
    overhead = 0
    try:
        http2.initiate_connection()
        http2.send_headers(_STREAM, fields, end_stream=not body)
        while overhead < OVERHEAD_BYTES_MAX:
            while unsent and (window := http2.local_flow_control_window(_STREAM)) > 0:
                size = min(window, FRAME_BYTES_MAX)
                http2.send_data(_STREAM, bytes(unsent[:size]), end_stream=len(unsent) <= size)
                unsent = unsent[size:]
            if not writer.is_closing():
                writer.write(http2.data_to_send())
            frame = await _read_frame(reader)
            overhead += FRAME_HEADER_BYTES if frame[3] == _DATA else len(frame)
            # A server may send GOAWAY before its last response, which `h2` would then refuse.
            for event in http2.receive_data(b"" if frame[3] == _GOAWAY else frame):
                match event:
                    case events.ResponseReceived() | events.TrailersReceived():
                        yield dict(reversed(event.headers))
                    case events.DataReceived():
                        http2.acknowledge_received_data(event.flow_controlled_length, _STREAM)
                        yield event.data
                    case events.StreamEnded():
                        return
                    case events.StreamReset():
                        raise ValueError("the server reset the stream")
                    case _:
                        pass
    except H2Error as error:  # its message may quote a token
        raise ValueError(f"HTTP/2 failed with {type(error).__name__}") from None
    raise ValueError("the headers of the response are too large")


async def _read_frame(reader: asyncio.StreamReader) -> bytes:
    await checkpoint()  # a read of buffered data does not suspend
    try:
        header = await reader.readexactly(FRAME_HEADER_BYTES)
        if (size := int.from_bytes(header[:3])) > FRAME_BYTES_MAX:
            raise ValueError("the server does not speak HTTP/2")
        return limit_settings(header + await reader.readexactly(size))
    except WireError as error:
        raise ValueError(str(error)) from None
    except asyncio.IncompleteReadError:
        raise ValueError("the connection was closed without a response") from None
