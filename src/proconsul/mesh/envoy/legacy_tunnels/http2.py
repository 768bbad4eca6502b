"""The timeouts and the settings of HTTP/2 on which both ends of a legacy tunnel agree (ADR 64)."""

from __future__ import annotations

from envoy.config.core.v3.protocol_pb2 import Http2ProtocolOptions

from proconsul.mesh.envoy.clusters import duration

SILENCE_S_MAX = 8
"""Both ends give up after this time without a response. At 600 ms, TCP has then sent a packet four times."""
HANDSHAKE_TIMEOUT_S = 5.0
STREAMS_MAX = 2048
"""The limit for one tunnel. The receiver buffers up to two windows for each stream."""
_CONNECTION_WINDOW_BYTES = 1 << 30
"""Stalled readers block the other streams of a tunnel only when they have filled this window.
It does not bound memory, since Envoy renews it for buffered data whenever a reader takes a little."""


def http2_options(ping_interval_s: float, window_bytes: int) -> Http2ProtocolOptions:
    """Returns the settings for one end. A tunnel takes all streams, as there may be no second one."""
    return Http2ProtocolOptions(
        allow_connect=True,
        max_concurrent_streams={"value": 2 * STREAMS_MAX},
        initial_stream_window_size={"value": window_bytes},
        initial_connection_window_size={"value": _CONNECTION_WINDOW_BYTES},
        # All streams may end together, which must not count as a flood.
        max_outbound_frames={"value": 16 * STREAMS_MAX},
        max_outbound_control_frames={"value": 4 * STREAMS_MAX},
        connection_keepalive={
            "interval": duration(ping_interval_s),
            "timeout": duration(SILENCE_S_MAX),
        },
    )
