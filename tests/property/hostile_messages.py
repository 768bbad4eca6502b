"""Generates the messages of a hostile peer: valid ones, with hostile fields, and with damaged bytes.

The names come from small pools, so that they collide with each other and with those of the victim.
"""

import random
from typing import Any

from google.protobuf.message import Message

from proconsul.domain.catalog import types as c
from proconsul.domain.peering import resources as r
from proconsul.domain.peering.protobuf import to_message
from proconsul.proto import catalog_pb2, peering_pb2
from proconsul.proto import peerstream_pb2 as pb
from proconsul.proto.peer_resources_pb2 import ExportedService
from tests.support import peer_support as peers
from tests.support.peer_support import EAST, OURS, WEST, Resource

URLS = (r.SERVICE_URL, r.SERVICE_LIST_URL, r.TRUST_BUNDLE_URL, r.SERVER_ADDRESSES_URL)
_SERVICES = (
    "web",
    "WEB",
    "db",
    "api",
    "legacy",
    "a.b",
    "in",
    "kelvin",
    "\u212aelvin",
    "é",
    "x",
    "y",
)
_NODES = ("n1", "N1", "n2", "n3", "edge", "straße", "STRASSE", "\u017f", "s", "İ", "i")
_NODE_IDS = ("", *(f"{c}bcdef00-0000-0000-0000-00000000000{n}" for c in "aA" for n in (1, 2)))
_INSTANCE_IDS = ("web", "Web", "db", "1", "2", "1:overall-check", "web-sidecar-proxy")
_DOMAINS = (*[EAST] * 9, WEST, OURS, "other.consul")
_HOSTS = ("10.1.0.1", "fd00::1", "peer.test", "10.1.0.2", "10.1.0.3", "127.0.0.1", "")
_STRINGS = (
    *_SERVICES, *_NODES, *_NODE_IDS, *_DOMAINS[-4:], *_HOSTS, *c.GATEWAY_KINDS, "", "\0", "a\0b", "*", "~",
    " ", "\n", "\x1b[2J", "😀", "consul", "Consul", "consul-virtual", "wan", "serfHealth", "ab", "west",
    "_node_maintenance", "connect-proxy", "-sidecar-proxy", "maintenance", "z" * 36, "x" * 512, "x" * 513,
    "x" * 40_000, "a:b", "../a", ".*", "%2f", "key\n", "proconsul-virtual-ip-reservation",
)  # fmt: skip
_NUMBERS = (0, 1, 2, -1, 65535, 65536, 2**31, 2**63 - 1, -(2**63))


def message(rng: random.Random) -> bytes:
    """Returns one encoded `ReplicationMessage`, or something similar."""
    nonce = rng.choice(("", f"{rng.randrange(1, 20):08x}"))
    if rng.random() < 0.15:
        built = pb.ReplicationMessage(
            request=pb.Request(resource_url=rng.choice(URLS), nonce=nonce)
        )
    else:
        url, resource_id, payload = rng.choices(_RESOURCES, _WEIGHTS)[0](rng)
        resource = pb.Response.Resource(type_url=url, value=_damaged(rng, payload, 0.04))
        response = pb.Response(
            nonce=nonce,
            resource_url=url,
            resource_id=resource_id,
            resource=resource,
            operation="UPSERT",
        )
        built = pb.ReplicationMessage(response=response)
    return _damaged(rng, _mutated(rng, built, 0.03), 0.01)


def _service(rng: random.Random) -> Resource:
    name = rng.choice(_SERVICES if rng.random() < 0.95 else _STRINGS)
    is_sidecar = rng.random() < 0.5
    domain = rng.choice(_DOMAINS)
    items = []
    for _ in range(rng.choice((0, 1, 1, 2, 3, 8))):
        node = c.Node(rng.choice(_NODE_IDS), rng.choice(_NODES), rng.choice(_HOSTS))
        fields: dict[str, Any] = {
            "id": rng.choice(_INSTANCE_IDS),
            "statuses": tuple(rng.choices(sorted(c.HEALTH_STATES), k=rng.randrange(3))),
            "tags": rng.choice((None, ["v1"], ["V1", "v1", ""])),
        }
        make = peers.sidecar if is_sidecar else peers.instance
        row = make(name, node=node, **fields | ({"domain": domain} if is_sidecar else {}))
        items.append(_damaged(rng, _mutated(rng, to_message(row, catalog_pb2.Instance), 0.4), 0.03))
    resource_id = f"{name}-sidecar-proxy" if is_sidecar else name
    return r.SERVICE_URL, resource_id, ExportedService(instances=items).SerializeToString()


def _list(rng: random.Random) -> Resource:
    return peers.listing(*rng.sample(_SERVICES, rng.randrange(6, 13)), rng.choice(_STRINGS))


def _bundle(rng: random.Random) -> Resource:
    roots = [peers.root(label) for label in rng.sample((EAST, WEST, "new"), rng.randint(1, 2))]
    if rng.random() < 0.4:
        at = rng.randrange(len(roots[0]))
        roots[0] = roots[0][:at] + rng.choice("ABQgw/\n-") + roots[0][at + 1 :]
    url, resource_id, payload = peers.bundle(rng.choice(_DOMAINS), *roots)
    return url, resource_id, _mutated(rng, peering_pb2.TrustBundle.FromString(payload), 0.3)


def _addresses(rng: random.Random) -> Resource:
    hosts = rng.choices(rng.choice((_HOSTS, _STRINGS)), k=rng.randrange(4))
    return peers.servers(*(f"{host}:{rng.choice((8503, 8503, *_NUMBERS))}" for host in hosts))


_RESOURCES = (_service, _list, _bundle, _addresses)
_WEIGHTS = (16, 2, 2, 1)


def _mutated(rng: random.Random, built: Message, chance: float) -> bytes:
    while rng.random() < chance:
        _set_any_field(rng, built)
    return built.SerializeToString(deterministic=True)


def _set_any_field(rng: random.Random, target: Any) -> None:
    """Sets or clears one field at any depth. It finds them in the schema, so it covers new ones."""
    if not target.DESCRIPTOR.fields:
        target.SetInParent()
        return
    field = rng.choice(target.DESCRIPTOR.fields)
    value = getattr(target, field.name)
    if rng.random() < 0.05:
        target.ClearField(field.name)
    elif field.message_type and field.message_type.GetOptions().map_entry:
        if field.message_type.fields_by_name["value"].message_type:
            _set_any_field(rng, value[rng.choice(_STRINGS)])
        else:
            value[rng.choice(_STRINGS)] = rng.choice(_STRINGS)
    elif field.message_type and field.is_repeated:
        _set_any_field(rng, value[0] if value and rng.random() < 0.5 else value.add())
    elif field.message_type:
        _set_any_field(rng, value)
    elif field.is_repeated:
        value.append(rng.choice(_STRINGS))
    else:
        setattr(target, field.name, _scalar(rng, field))


def _scalar(rng: random.Random, field: Any) -> object:
    match field.type:
        case field.TYPE_STRING:
            return rng.choice(_STRINGS)
        case field.TYPE_BYTES:
            return rng.randbytes(8)
        case field.TYPE_INT64:
            return rng.choice(_NUMBERS)
        case field.TYPE_BOOL:
            return True
        case _:
            return rng.randrange(3)


def _damaged(rng: random.Random, data: bytes, chance: float) -> bytes:
    if not data or rng.random() >= chance:
        return data
    at = rng.randrange(len(data))
    replaced = data[:at] + bytes([rng.choice((0, 0xFF, rng.randrange(256)))]) + data[at + 1 :]
    return rng.choice((replaced, replaced, data[:at], data + data))
