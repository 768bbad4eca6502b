"""Our protobuf events against a recording of Consul 1.16.4, which `streaming_samples` makes."""

import json
from collections.abc import Iterator
from typing import Any, get_args, get_origin

import msgspec
import pytest

from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES
from proconsul.proto.catalog_pb2 import Instance, Proxy
from proconsul.server.grpc.messages import KINDS, encode_update
from proconsul.server.streaming.topics import Subject, Topic
from proconsul.util.type_aliases import expand_aliases
from proconsul.wire.proto_rows import fields_by_key, fill
from tests.support.protobuf_wire import ProtoReader
from tests.support.streaming_samples import RECORDING, assert_same_events, body_field

NOT_SENT = {
    # The source is denied instead.
    "HeaderPermission.Contains", "HeaderPermission.IgnoreCase",
    # The source is left out, or denied in all datacenters.
    "Source.Datacenter",
    # The source arrives as an ordinary one where it applies.
    "Source.DestinationDatacenter", "Source.DestinationGroup",
    # The proxies of Consul follow no request to disconnect.
    "Mesh.SiteDisconnects",
    # Consul 1.16 lacks these, and drops them from responses in msgpack, too.
    "Mesh.ValidateClusters", "MeshHTTP.Incoming", "RemoteKeys.UseSNI",
    "ServiceDefaults.MaxRequestHeadersKB", "Listener.MaxRequestHeadersKB",
    "Filters.RetryFilter", "Filters.TimeoutFilter", "Rule.ResponseFilters", "Backend.ResponseFilters",
    "Gateway.Defaults", "Backend.Limits", "Limits.PassiveHealthCheck", "TLS.ECDHCurves",
    "Outliers.Consecutive5xx", "Outliers.ConsecutiveGatewayFailure",
    "Outliers.EnforcingConsecutiveGatewayFailure", "Definition.SessionName",
    # The gateway is sent without listeners instead.
    "Filters.JWT", "Listener.Default", "Listener.Override", "Gateway.TLS", "ListenerTLS.SDS",
    "Gateway.ExtAuthz", "Filters.ExtAuthz", "HeaderMatch.Invert", "QueryMatch.Invert",
    # Only the agent that has the registration uses these.
    "Connect.SidecarService", "Upstream.IngressHosts", "Proxy.MutualTLSMode",
    "Upstream.DevicePort", "Upstream.DeviceUDP",
}  # fmt: skip
IN_THE_ENVELOPE = {"Kind", "Name", "CreateIndex", "ModifyIndex"}
ALWAYS_DEFAULT = {"Namespace", "Partition"}


@pytest.mark.parametrize("kind", ["health", *KINDS])
def test_rows_are_encoded_as_consul_does(kind: str) -> None:
    assert_same_events(kind, json.loads(RECORDING.read_text())[kind])


def dropped_fields(message: Any, type_: Any) -> Iterator[str]:
    for argument in get_args(type_)[get_origin(type_) is dict :]:
        yield from dropped_fields(message, argument)
    if isinstance(type_, type) and issubclass(type_, msgspec.Struct):
        if message.GetOptions().map_entry:
            message = message.fields_by_name["value"].message_type
        if message.name == "References":
            message = message.fields[0].message_type
        declared = {key: each.message_type for key, each in fields_by_key(message).items()}
        envelope = IN_THE_ENVELOPE if {"Hash", "Indexes"} & declared.keys() else set()
        for each in msgspec.structs.fields(type_):
            if each.encode_name in declared:
                yield from dropped_fields(declared[each.encode_name], expand_aliases(each.type))
            elif each.encode_name not in envelope | ALWAYS_DEFAULT:
                yield f"{message.name}.{each.encode_name}"


def test_no_field_is_dropped_without_a_reason() -> None:
    roots = {body_field(kind).message_type: ENTRY_TYPES[kind] for kind in KINDS}
    roots[Instance.DESCRIPTOR] = CheckServiceNode
    assert {name for root in roots.items() for name in dropped_fields(*root)} == NOT_SENT


@pytest.mark.parametrize("match", [{"Contains": "a"}, {"Exact": "a", "IgnoreCase": True}])
def test_a_source_with_a_condition_that_cannot_be_sent_is_denied(match: dict[str, Any]) -> None:
    def encoded(**source: Any) -> bytes:
        kind = "service-intentions"
        entry = from_map({"Kind": kind, "Name": "db", "Sources": [{"Name": "web", **source}]})
        return encode_update(Subject(Topic.CONFIG_ENTRIES, kind=kind), entry, is_delete=False)

    permission = {"Action": "allow", "HTTP": {"Header": [{"Name": "x", **match}]}}
    assert encoded(Permissions=[permission]) == encoded(Action="deny")


def test_invalid_utf8_is_replaced_because_go_would_reject_the_event() -> None:
    fill(proxy := Proxy(), {"Mode": "é\udcff", "Config": {"\udcff": "\udcff"}})
    assert (proxy.mode, dict(proxy.config)) == ("é\ufffd", {"\ufffd": "\ufffd"})


def test_no_stored_value_is_too_large_or_too_deep_to_be_sent() -> None:
    config: dict[Any, Any] = {1: 2**64 - 1}
    for _ in range(200):
        config = {"a": config}
    fill(proxy := Proxy(), {"LocalServicePort": 2**64 - 1, "Config": config})
    assert ProtoReader(proxy.SerializeToString()).integer(4) == 2**64 - 1
