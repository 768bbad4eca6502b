"""Converts between the two forms of a service with several ports.

    Ports                            our `Port`   `Port` in Consul 2.0
    admin: 90, http: 80 (default)    80           0

Consul refuses a registration in our form, and fills in the port only when it answers its users. Our released
agents never fill it in, so they must get our form. The state machine stores either form as it is, because
its replicas must be equal. So every response converts, and so does a write on its way to Consul.
"""

import re
from contextlib import suppress
from copy import replace
from functools import cache
from typing import Any, get_args

from msgspec import Struct
from msgspec.structs import astuple

from proconsul.domain.catalog.types import NodeService, RegisterRequest, ServicePort
from proconsul.domain.fields import declared_fields
from proconsul.domain.kv.txn import TxnOp, TxnRequest
from proconsul.util.errors import WireError
from proconsul.wire.msgpack import pack, unpack_large

_UNFILLED = re.compile(rb"Port\x00(?:\xa5|\xacService)Ports[\x91-\x9f\xdc\xdd]")
"""A port of 0, followed by a list that is not empty. Both programs sort the fields of a struct."""
_PORT_KEYS = (b"Port", b"ServicePort")


def in_consuls_form(service: NodeService) -> NodeService:
    """Returns the service with `port` 0, and with that port marked as the default among `ports`.

    A service whose `port` has no name cannot be converted, and stays as it is.
    """
    if not service.ports:
        return service
    port = service.with_default_port().port
    default = max(service.ports, key=lambda row: (row.port == port, row.default))
    if default.port != port:
        return service
    ports = [replace(row, default=True) if row is default else row for row in service.ports]
    return replace(service, port=0, ports=ports)


def is_same_service(one: NodeService, other: NodeService) -> bool:
    """Returns True if two services differ at most in the form and the order of their ports."""
    return _comparable(one).is_same(_comparable(other))


def _comparable(service: NodeService) -> NodeService:
    service = in_consuls_form(service)
    return replace(service, ports=sorted(service.ports, key=astuple)) if service.ports else service


def write_for_consul(request: Any) -> Any:
    """Returns a write with its services in Consul's form; the same object if none has several ports."""
    match request:
        case RegisterRequest(service=NodeService(ports=[_, *_]) as service):
            return replace(request, service=in_consuls_form(service))
        case TxnRequest(ops=[*ops]) if any(op.service and op.service.service.ports for op in ops):
            return replace(request, ops=list(map(_op_for_consul, ops)))
        case _:
            return request


def _op_for_consul(op: TxnOp) -> TxnOp:
    if op.service is None:
        return op
    return replace(op, service=replace(op.service, service=in_consuls_form(op.service.service)))


@cache
def returns_services(response_type: Any) -> bool:
    """Returns True if a response of this type may contain an instance."""
    pending = [response_type]
    seen: set[type] = set()
    while pending:
        pending += get_args(inner := pending.pop())
        if isinstance(inner, type) and issubclass(inner, Struct) and inner not in seen:
            seen.add(inner)
            pending += (field.type for field in declared_fields(inner))
    return ServicePort in seen


def may_lack_ports(response: bytes) -> bool:
    """Returns False if `with_default_ports` would change nothing. It only scans the bytes."""
    return _UNFILLED.search(response) is not None


def with_default_ports(response: bytes) -> bytes:
    """Fills in the default ports in the encoded response of another server.

    It decodes no struct, so a response that is only passed on keeps the fields that we lack.
    """
    if may_lack_ports(response):
        # One instance with a setting that cannot be encoded again must not hide all others.
        with suppress(WireError, ValueError):
            _fill_instances(tree := unpack_large(response))
            return pack(tree)
    return response


def _fill_instances(tree: object) -> None:
    """Does not look into an instance, whose free-form maps may use the same keys for something else."""
    pending = [tree]
    while pending:
        value = pending.pop()
        if isinstance(value, list):
            pending += value
        elif isinstance(value, dict):
            if key := next((key for key in _PORT_KEYS if type(value.get(key)) is int), None):
                value[key] = value[key] or _default_of(value.get(key + b"s"))
            else:
                pending += value.values()


def _default_of(ports: object) -> object:
    rows = [row for row in ports if isinstance(row, dict)] if isinstance(ports, list) else []
    return max(rows, key=lambda row: row.get(b"Default") is True, default={}).get(b"Port", 0)
