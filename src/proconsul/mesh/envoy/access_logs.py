"""Envoy's access loggers. The default format has Consul's keys, which log pipelines rely on.

It adds `downstream_peer_uri_san`, which is the caller's identity.

If Envoy refuses the file, the format or `envoy_listener_tracing_json`, the agent sends the listener without
logs and tracing, so that changes of intentions still apply. The logs of the admin interface, and of
connections that match no filter chain, change only at Envoy's next start.
"""

import json
from typing import Any

from envoy.config.accesslog.v3 import accesslog_pb2
from envoy.extensions.access_loggers.file.v3 import file_pb2
from envoy.extensions.access_loggers.stream.v3 import stream_pb2
from google.protobuf.json_format import MessageToDict

from proconsul.domain.api.json_decode import decode_struct
from proconsul.domain.catalog.access_logs import AccessLogs
from proconsul.mesh.envoy.resources import pack

_OPERATORS = (
    "bytes_received", "bytes_sent", "connection_termination_details", "downstream_local_address",
    "downstream_peer_uri_san", "downstream_remote_address", "duration", "protocol",
    "requested_server_name", "response_code", "response_code_details", "response_flags", "route_name",
    "start_time", "upstream_cluster", "upstream_host", "upstream_local_address",
    "upstream_transport_failure_reason",
)  # fmt: skip
_DEFAULT_FORMAT = {name: f"%{name.upper()}%" for name in _OPERATORS} | {
    "authority": "%REQ(:AUTHORITY)%",
    "method": "%REQ(:METHOD)%",
    "path": "%REQ(X-ENVOY-ORIGINAL-PATH?:PATH)%",
    "request_id": "%REQ(X-REQUEST-ID)%",
    "upstream_service_time": "%RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)%",
    "user_agent": "%REQ(USER-AGENT)%",
    "x_forwarded_for": "%REQ(X-FORWARDED-FOR)%",
}


def access_log(logs: AccessLogs, *, of_listener: bool = False) -> accesslog_pb2.AccessLog:
    """Returns the logger of a filter, or that of a listener for connections that reach no filter."""
    sink: file_pb2.FileAccessLog | stream_pb2.StderrAccessLog | stream_pb2.StdoutAccessLog
    if logs.type == "file":
        sink = file_pb2.FileAccessLog(path=logs.path)
    else:
        sink = (
            stream_pb2.StderrAccessLog() if logs.type == "stderr" else stream_pb2.StdoutAccessLog()
        )
    if logs.text_format:
        sink.log_format.text_format_source.inline_string = (
            logs.text_format.removesuffix("\n") + "\n"
        )
    else:
        fields = json.loads(logs.json_format) if logs.json_format else _DEFAULT_FORMAT
        sink.log_format.json_format.update(fields)
    return accesslog_pb2.AccessLog(
        name=f"envoy.access_loggers.{logs.type or 'stdout'}",
        filter={"response_flag_filter": {"flags": ["NR"]}} if of_listener else None,
        typed_config=pack(sink),
    )


def access_log_json(logs: object) -> dict[str, Any]:
    """Returns the logger for a bootstrap, from `AccessLogs` as the HTTP API has them."""
    return dict(MessageToDict(access_log(decode_struct(logs, AccessLogs))))
