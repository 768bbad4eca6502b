"""Translates the arguments of extensions into the settings of Envoy's filters and access logs."""

import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from envoy.config.core.v3.base_pb2 import HeaderValue, RetryPolicy
from envoy.config.core.v3.grpc_service_pb2 import GrpcService
from envoy.config.rbac.v3.rbac_pb2 import Permission
from envoy.extensions.access_loggers.open_telemetry.v3.logs_service_pb2 import (
    OpenTelemetryAccessLogConfig,
)
from envoy.extensions.filters.http.ext_authz.v3 import ext_authz_pb2 as http_authz_pb2
from envoy.extensions.filters.http.lua.v3.lua_pb2 import Lua
from envoy.extensions.filters.http.wasm.v3 import wasm_pb2 as http_wasm_pb2
from envoy.extensions.filters.network.ext_authz.v3 import ext_authz_pb2 as tcp_authz_pb2
from envoy.extensions.filters.network.http_connection_manager.v3.http_connection_manager_pb2 import (
    HttpFilter,
)
from envoy.extensions.filters.network.wasm.v3 import wasm_pb2 as tcp_wasm_pb2
from envoy.extensions.wasm.v3.wasm_pb2 import EnvironmentVariables, PluginConfig, VmConfig
from envoy.type.matcher.v3.string_pb2 import ListStringMatcher
from envoy.type.v3 import http_status_pb2
from google.protobuf import any_pb2
from google.protobuf.message import Message
from google.protobuf.wrappers_pb2 import StringValue
from msgspec.structs import asdict

from proconsul.domain.mesh.config_entries.extensions import ext_authz, programs
from proconsul.domain.mesh.config_entries.extensions.arguments import (
    ExtensionArguments,
    ExtensionHeader,
    ExtensionRetries,
    GrpcTarget,
)
from proconsul.domain.mesh.config_entries.extensions.otel import OtelArguments, OtelConfig
from proconsul.domain.mesh.config_entries.extensions.scope import HTTP
from proconsul.domain.mesh.config_entries.headers import HEADER_NAME
from proconsul.domain.mesh.spellings import UNRESOLVED_PATH, header_twins
from proconsul.mesh.envoy.clusters import duration
from proconsul.mesh.envoy.conditions import path_may_fit, refusing_filter
from proconsul.mesh.envoy.forged_headers import claims_filter
from proconsul.mesh.envoy.resources import pack
from proconsul.mesh.envoy.routes import header_matcher

CALLER_METADATA = "consul"
"""The namespace of the dynamic metadata that name the caller."""
_AUTHZ_STATISTICS = "response"
_DENY_ON_ERROR = """
local handler = envoy_on_request
if handler then
  function envoy_on_request(request)
    local has_finished, problem = pcall(handler, request)
    if not has_finished then
      request:logErr(tostring(problem))
      request:respond({[":status"] = "500"}, "")
    end
  end
end
"""
"""It follows a required script. Envoy passes a request on after an error, which a caller may provoke."""


class ChainAddition(NamedTuple):
    """What an extension adds to filter chains. `name` is the last part of the name that Envoy uses."""

    name: str
    http: Message | None = None
    tcp: Message | None = None
    log: Message | None = None
    place: ext_authz.InsertOptions = ext_authz.InsertOptions()
    before_http: tuple[HttpFilter, ...] = ()
    decides_by_path: bool = False
    """True if the HTTP filter may refuse requests for their paths."""


def addition_of(
    arguments: ExtensionArguments, cluster: str, *, is_mandatory: bool
) -> ChainAddition:
    """Returns the filters for valid arguments. `cluster` leads to their callee. Raises ValueError."""
    match arguments:
        case programs.LuaArguments(script=script):
            decides = ":path" in script and (is_mandatory or "respond" in script)
            if is_mandatory:  # In a function, the script may return, and keeps its line numbers.
                script = f"(function(...) {script}\nend)(){_DENY_ON_ERROR}"
            lua = Lua(default_source_code={"inline_string": script})
            return ChainAddition("lua", http=lua, decides_by_path=decides)
        case programs.WasmArguments():
            plugin = _plugin(arguments.plugin_config, cluster, fails_open=not is_mandatory)
            if arguments.protocol == HTTP:
                wasm = http_wasm_pb2.Wasm(config=plugin)
                return ChainAddition("wasm", http=wasm, decides_by_path=is_mandatory)
            return ChainAddition("wasm", tcp=tcp_wasm_pb2.Wasm(config=plugin))
        case ext_authz.AuthzArguments(config=config):
            return ChainAddition(
                "ext_authz",
                http=_request_authorizer(config, cluster),
                tcp=_connection_authorizer(config, cluster),
                place=arguments.insert_options,
                before_http=(_ambiguity_check(config), claims_filter()),
                decides_by_path=True,
            )
        case OtelArguments():
            return ChainAddition("open_telemetry", log=_otel_log(arguments.config, cluster))
        case _:
            raise TypeError(f"{type(arguments).__name__} describes no filter")


def _plugin(wanted: programs.WasmPlugin, cluster: str, *, fails_open: bool) -> PluginConfig:
    plugin = PluginConfig(
        name=wanted.name,
        root_id=wanted.root_id,
        vm_config=_virtual_machine(wanted.vm_config, cluster),
        configuration=_packed_string(wanted.configuration),
        fail_open=fails_open,
    )
    for name in wanted.capability_restriction_configuration.allowed_capabilities:
        plugin.capability_restriction_config.allowed_capabilities.get_or_create(name)
    return plugin


def _virtual_machine(wanted: programs.WasmMachine, cluster: str) -> VmConfig:
    machine = VmConfig(
        vm_id=wanted.vm_id,
        runtime=f"envoy.wasm.runtime.{wanted.runtime or 'v8'}",
        configuration=_packed_string(wanted.configuration),
    )
    if environment := wanted.environment_variables:
        machine.environment_variables.CopyFrom(EnvironmentVariables(**asdict(environment)))
    if (remote := wanted.code.remote) is None:
        machine.code.local.filename = wanted.code.local.filename
        return machine
    source = machine.code.remote
    source.sha256 = remote.sha256.lower()
    source.http_uri.uri = remote.http_uri.uri
    source.http_uri.cluster = cluster
    source.http_uri.timeout.CopyFrom(duration(remote.http_uri.timeout_ns / 1e9))
    if remote.retry_policy:
        source.retry_policy.CopyFrom(_retries(remote.retry_policy))
    return machine


def _packed_string(text: str) -> any_pb2.Any | None:
    return pack(StringValue(value=text)) if text else None


def _retries(wanted: ExtensionRetries) -> RetryPolicy:
    policy = RetryPolicy(num_retries={"value": wanted.num_retries} if wanted.num_retries else None)
    pauses = wanted.retry_back_off
    policy.retry_back_off.base_interval.CopyFrom(duration(pauses.base_interval_ns / 1e9))
    if pauses.max_interval_ns:
        policy.retry_back_off.max_interval.CopyFrom(duration(pauses.max_interval_ns / 1e9))
    return policy


def _grpc_service(wanted: GrpcTarget, cluster: str) -> GrpcService:
    return GrpcService(
        envoy_grpc={"cluster_name": cluster, "authority": wanted.authority},
        timeout=duration(wanted.target.timeout_ns / 1e9),
        initial_metadata=_headers(wanted.initial_metadata),
    )


def _headers(headers: Sequence[ExtensionHeader]) -> list[HeaderValue]:
    return [HeaderValue(key=header.key.lower(), value=header.value) for header in headers]


def _ambiguity_check(config: ext_authz.AuthzConfig) -> HttpFilter:
    """Refuses requests that the authorizer and the application may read differently
    (docs/design/calls.md)."""
    response = (config.http_service or ext_authz.AuthzHttpService()).authorization_response
    verified = filter(
        HEADER_NAME.fullmatch, (row.exact for row in response.allowed_upstream_headers)
    )
    forged = (Permission(header=header_matcher(twin, None)) for twin in header_twins(*verified))
    return refusing_filter("proconsul.before_authorizer", [path_may_fit(UNRESOLVED_PATH), *forged])


def _connection_authorizer(config: ext_authz.AuthzConfig, cluster: str) -> Message | None:
    if config.grpc_service is None:
        return None
    return tcp_authz_pb2.ExtAuthz(
        stat_prefix=config.stat_prefix or _AUTHZ_STATISTICS,
        grpc_service=_grpc_service(config.grpc_service, cluster),
        transport_api_version="V3",
        include_peer_certificate=config.include_peer_certificate,
        bootstrap_metadata_labels_key=config.bootstrap_metadata_labels_key,
    )


def _request_authorizer(config: ext_authz.AuthzConfig, cluster: str) -> Message:
    codes = http_status_pb2.DESCRIPTOR.enum_types_by_name["StatusCode"].values
    statuses = {code.number: code.name for code in codes}
    if config.status_on_error < 200 or config.status_on_error not in statuses:
        raise ValueError("StatusOnError must be an HTTP status that Envoy knows, such as 503")
    body = http_authz_pb2.BufferSettings(**asdict(config.with_request_body))
    http = config.http_service
    return http_authz_pb2.ExtAuthz(
        stat_prefix=config.stat_prefix or _AUTHZ_STATISTICS,
        grpc_service=_grpc_service(config.grpc_service, cluster) if config.grpc_service else None,
        http_service=_http_service(http, cluster) if http else None,
        allowed_headers=_patterns(http.authorization_request.allowed_headers) if http else None,
        transport_api_version="V3",
        include_peer_certificate=config.include_peer_certificate,
        bootstrap_metadata_labels_key=config.bootstrap_metadata_labels_key,
        clear_route_cache=config.clear_route_cache,
        metadata_context_namespaces=[*config.metadata_context_namespaces, CALLER_METADATA],
        status_on_error={"code": statuses[config.status_on_error]},
        with_request_body=body if body.max_request_bytes else None,
    )


def _http_service(wanted: ext_authz.AuthzHttpService, cluster: str) -> http_authz_pb2.HttpService:
    timeout = duration(wanted.target.timeout_ns / 1e9)
    response = asdict(wanted.authorization_response)
    return http_authz_pb2.HttpService(
        server_uri={"uri": cluster, "cluster": cluster, "timeout": timeout},
        path_prefix=wanted.path_prefix,
        authorization_request={
            "headers_to_add": _headers(wanted.authorization_request.headers_to_add)
        },
        authorization_response=http_authz_pb2.AuthorizationResponse(
            **{name: _patterns(rows) for name, rows in response.items()}
        ),
    )


def _patterns(patterns: Sequence[ext_authz.HeaderNamePattern]) -> ListStringMatcher | None:
    matcher = ListStringMatcher()
    for pattern in patterns:
        if pattern.safe_regex:
            flags = "(?i)" if pattern.ignore_case else ""
            matcher.patterns.add(safe_regex={"regex": flags + pattern.safe_regex})
        else:
            matcher.patterns.add(
                **{name: value for name, value in asdict(pattern).items() if value}
            )
    return matcher if patterns else None


def _otel_log(config: OtelConfig, cluster: str) -> Message:
    retries = _retries(config.retry_policy) if config.retry_policy else None
    return OpenTelemetryAccessLogConfig(
        common_config={
            "log_name": config.log_name or "access",
            "grpc_service": _grpc_service(config.grpc_service, cluster),
            "transport_api_version": "V3",
            "buffer_flush_interval": duration(config.buffer_flush_interval_ns / 1e9),
            "buffer_size_bytes": {"value": config.buffer_size_bytes},
            "filter_state_objects_to_log": config.filter_state_objects_to_log,
            "grpc_stream_retry_policy": retries,
        },
        body=None if config.body is None else _otel_value(config.body),
        attributes=_otel_pairs(config.attributes),
        resource_attributes=_otel_pairs(config.resource_attributes),
    )


def _otel_pairs(values: Mapping[str, Any]) -> dict[str, Any]:
    return {"values": [{"key": key, "value": _otel_value(values[key])} for key in sorted(values)]}


def _otel_value(value: Any) -> dict[str, Any]:
    """Numbers and booleans become strings, because Envoy rejects a format with other scalars."""
    match value:
        case dict():
            return {"kvlist_value": _otel_pairs(value)}
        case list():
            return {"array_value": {"values": list(map(_otel_value, value))}}
        case str():
            return {"string_value": value}
        case _:
            return {"string_value": json.dumps(value).removesuffix(".0")}
