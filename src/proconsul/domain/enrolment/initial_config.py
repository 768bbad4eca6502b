"""Consul's messages for `auto_config`, which are protobuf in a byte field (proto/auto_config.proto).

Our clients use them only with Consul's servers, since they lack the node ID and `default_intention_policy`.
"""

from typing import Self, override

from msgspec.structs import asdict

from proconsul import proto
from proconsul.domain.base import SelfMarshalled, encode, raw_bytes, view_of
from proconsul.domain.enrolment.auto_config import ClientSettings
from proconsul.domain.mesh.ca.types import SignedResponse
from proconsul.util.errors import WireError
from proconsul.wire.msgpack import unpack_text
lazy from proconsul.proto import auto_config_pb2
lazy from proconsul.wire.proto_rows import fill

_ACL_SETTINGS = (
    "policy_ttl", "role_ttl", "token_ttl", "down_policy", "default_policy", "enabled",
    "enable_key_list_policy",
)  # fmt: skip


class InitialRequest(SelfMarshalled, frozen=True, gc=False):
    datacenter: str = ""
    node: str = ""
    jwt: str = ""
    earlier_token: str = ""
    csr: str = ""

    @override
    def to_wire(self) -> bytes:
        fields = {name: proto.valid_utf8(value) for name, value in asdict(self).items()}
        return bytes(raw_bytes(auto_config_pb2.Request(**fields).SerializeToString()))

    @classmethod
    @override
    def from_wire(cls, data: bytes | memoryview) -> Self:
        message = proto.parse(auto_config_pb2.Request, bytes(view_of(data)))
        if message.segment or message.partition not in ("", "default"):
            raise WireError("Segments and partitions are a Consul Enterprise feature")
        return cls(
            datacenter=message.datacenter,
            node=message.node,
            jwt=message.jwt,
            earlier_token=message.earlier_token,
            csr=message.csr,
        )


class InitialResponse(SelfMarshalled, frozen=True, gc=False):
    settings: ClientSettings
    signed: SignedResponse | None = None
    """It is only sent. Our clients get their certificate from `AutoEncrypt.Sign`."""

    @override
    def to_wire(self) -> bytes:
        settings = self.settings
        message = auto_config_pb2.Response()
        fill(message, unpack_text(encode(self.signed or {})))
        config = message.config
        encryption = message.config.gossip.encryption
        config.primary_datacenter = settings.primary_datacenter
        for name in settings.acl.keys() & _ACL_SETTINGS:
            setattr(config.acl, name, settings.acl[name])
        config.acl.tokens.agent = settings.agent_token
        config.gossip.retry_join.extend(settings.retry_join)
        encryption.key = settings.encrypt
        encryption.verify_incoming = settings.encrypt_verify_incoming
        encryption.verify_outgoing = settings.encrypt_verify_outgoing
        config.tls.verify_outgoing = True
        config.tls.min_version = settings.tls_min_version
        config.tls.verify_server_hostname = settings.verify_server_hostname
        return bytes(raw_bytes(message.SerializeToString()))

    @classmethod
    @override
    def from_wire(cls, data: bytes | memoryview) -> Self:
        config = proto.parse(auto_config_pb2.Response, bytes(view_of(data))).config
        settings = ClientSettings(
            primary_datacenter=config.primary_datacenter,
            retry_join=tuple(config.gossip.retry_join),
            encrypt=config.gossip.encryption.key,
            encrypt_verify_incoming=config.gossip.encryption.verify_incoming,
            encrypt_verify_outgoing=config.gossip.encryption.verify_outgoing,
            verify_server_hostname=config.tls.verify_server_hostname,
            tls_min_version=config.tls.min_version or "tls12",
            acl={name: getattr(config.acl, name) for name in _ACL_SETTINGS},
            default_intention_policy="",
            agent_token=config.acl.tokens.agent,
        )
        return cls(settings)
