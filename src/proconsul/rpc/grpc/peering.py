"""Translates between our RPCs `Peering.*` and Consul's gRPC `PeeringService`, in both directions.

gRPC has the options of a request and the index of a response in its metadata (`agent/grpc-external`).

Ours are ordinary RPCs, so that forwarding, blocking queries, limits and the audit log apply unchanged.

See docs/design/peering.md.
"""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

from google.protobuf.message import Message
from msgspec.structs import replace

from proconsul.domain import errors
from proconsul.domain.options import QueryMeta, QueryOptions
from proconsul.domain.peering.protobuf import from_message, to_message
from proconsul.proto import parse
from proconsul.proto import peering_service_pb2 as pb
from proconsul.rpc import methods
from proconsul.rpc.grpc.call import TOKEN_KEY, GrpcCall, GrpcError, Status
from proconsul.rpc.grpc.service import GrpcMethod, unary
from proconsul.rpc.table import Method
from proconsul.util.errors import WireError
from proconsul.util.goduration import parse_duration_ns
from proconsul.util.unsupported import explain_field, names_other_tenant

SERVICE = "/hashicorp.consul.internal.peering.PeeringService/"

type Rpc = Callable[[GrpcCall, Method, Any], Awaitable[Any]]


class Translation(NamedTuple):
    """The gRPC method of one RPC."""

    method: Any
    """A `Method`, whose request and response are structs or None."""
    name: str
    request: type[Message]
    response: type[Message]

    @property
    def path(self) -> str:
        return SERVICE + self.name


TRANSLATIONS = {
    row.method.name: row
    for row in map(Translation._make, (
        (methods.PEERING_GENERATE_TOKEN, "GenerateToken", pb.GenerateTokenRequest, pb.GenerateTokenResponse),
        (methods.PEERING_ESTABLISH, "Establish", pb.EstablishRequest, pb.Empty),
        (methods.PEERING_DELETE, "PeeringDelete", pb.NameRequest, pb.Empty),
        (methods.PEERING_READ, "PeeringRead", pb.NameRequest, pb.ReadResponse),
        (methods.PEERING_LIST, "PeeringList", pb.ListRequest, pb.ListResponse),
        (methods.PEERING_TRUST_BUNDLE, "TrustBundleRead", pb.NameRequest, pb.BundleResponse),
        (methods.PEERING_TRUST_BUNDLES, "TrustBundleListByService", pb.ServiceRequest, pb.BundlesResponse),
    ))
}  # fmt: skip
"""By the name of the RPC."""


# -- Consul's agents call us


def peering_service(rpc: Rpc) -> list[GrpcMethod]:
    """Returns the gRPC methods. `rpc(call, method, request)` makes an RPC in the name of the caller."""
    return [
        unary(row.path, row.request, partial(_serve, rpc, row), wraps_rpc=True)
        for row in TRANSLATIONS.values()
    ]


async def _serve(rpc: Rpc, row: Translation, call: GrpcCall, message: Message) -> Message:
    for field, value in message.ListFields():
        if names_other_tenant(field.name, value):
            raise GrpcError(Status.INVALID_ARGUMENT, explain_field(field.name))
    options = _options_of(call.metadata) if row.method.is_read else {}
    request = replace(from_message(message, row.method.request), token=call.token, **options)
    try:
        response = await rpc(call, row.method, request)
    except errors.PeeringDisabledError as error:
        raise GrpcError(Status.FAILED_PRECONDITION, str(error)) from error
    except errors.PeeringTokenRefusedError as error:
        raise GrpcError(Status.PERMISSION_DENIED, str(error)) from error
    if isinstance(response, QueryMeta):
        call.response_metadata = {
            "index": str(response.index),
            "knownleader": str(response.known_leader).lower(),
            "lastcontact": f"{response.last_contact_ns}ns",
        }
    return row.response() if response is None else to_message(response, row.response)


def _options_of(metadata: Mapping[str, str]) -> dict[str, Any]:
    return {
        "min_query_index": _number(metadata, "min-query-index", int),
        "max_query_time_ns": _number(metadata, "max-query-time", parse_duration_ns),
        "allow_stale": metadata.get("allow-stale") == "true",
        "require_consistent": metadata.get("require-consistent") == "true",
    }


def _number(metadata: Mapping[str, str], key: str, convert: Callable[[str], int]) -> int:
    try:
        if 0 <= (number := convert(metadata.get(key, "0"))) < 1 << 63:
            return number
    except ValueError:
        pass
    raise WireError(f"invalid {key}")


# -- we call Consul's servers


def encode_request(row: Translation, request: Any) -> tuple[bytes, dict[str, str]]:
    """Returns the message and the metadata for the request of an RPC."""
    metadata = {TOKEN_KEY: request.token}
    if isinstance(request, QueryOptions):
        metadata |= {
            "min-query-index": str(request.min_query_index),
            "max-query-time": f"{request.max_query_time_ns}ns",
            "allow-stale": str(request.allow_stale).lower(),
            "require-consistent": str(request.require_consistent).lower(),
        }
    return to_message(request, row.request).SerializeToString(), metadata


def decode_response(row: Translation, data: bytes, metadata: Mapping[str, str]) -> Any:
    """Returns the response of the RPC. Raises `WireError`."""
    if row.method.response is None:
        return None
    response = from_message(parse(row.response, data), row.method.response)
    if not isinstance(response, QueryMeta):
        return response
    return replace(
        response,
        index=_number(metadata, "index", int) or response.index or 1,
        known_leader=metadata.get("knownleader") != "false",
        last_contact_ns=_number(metadata, "lastcontact", _duration_ns),
    )


def _duration_ns(value: str) -> int:
    """Go writes microseconds with a Greek letter, and headers are decoded as Latin-1."""
    return parse_duration_ns(value.encode("latin-1").decode(errors="replace"))
