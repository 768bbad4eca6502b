"""The commands of cluster peering for the tests of wake-ups. A peer's rows have the same names as ours."""

from copy import replace
from typing import Any

from hypothesis import strategies as st

from proconsul.domain.base import raw_bytes
from proconsul.domain.kv.txn import TxnOp
from proconsul.domain.log.messages import MessageType as Type
from proconsul.domain.mesh.config_entries import exported_services as e
from proconsul.domain.mesh.config_entries.kinds import DELETE, UPSERT
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.peering import types as p
from proconsul.wire.gotime import encode_time
from tests.property.wake_commands import IDS, Command, commands, of

PEER = "east"
CATALOG_COMMANDS = (Type.REGISTER, Type.DEREGISTER, Type.TXN)


def imported(command: Command, peer: str = PEER) -> Command:
    """Returns the same command of the catalog, but for the rows of a peer."""
    type_, request = command
    if type_ is not Type.TXN:
        return type_, replace(request, peer_name=peer)

    def moved(op: TxnOp, part: str) -> TxnOp:
        inner = getattr(op, part)
        row = replace(getattr(inner, part), peer_name=peer)
        return TxnOp(**{part: replace(inner, **{part: row})})

    parts = ("node", "service", "check")
    ops = [moved(op, part) for op in request.ops for part in parts if getattr(op, part)]
    return type_, replace(request, ops=ops)


def _peering(**fields: Any) -> Command:
    row = p.Peering(id=IDS[0], name=PEER, peer_server_addresses=["192.0.2.1:8503"], **fields)
    return Type.PEERING_WRITE, p.PeeringWriteRequest(row)


def _bundle(root: str) -> Command:
    bundle = p.TrustBundle(trust_domain="east.consul", peer_name=PEER, root_pems=[root])
    return Type.PEERING_TRUST_BUNDLE_WRITE, p.BundleWriteRequest(bundle)


def _export(name: str, op: str = UPSERT) -> Command:
    services = [e.ExportedService(name=name, consumers=[e.ServiceConsumer(peer=PEER)])]
    entry = e.ExportedServicesConfigEntry(
        kind="exported-services", name="default", services=services
    )
    return Type.CONFIG_ENTRY, ConfigEntryRequest(op=op, datacenter="dc1", entry=entry)


ESTABLISHED: list[Command] = [_peering(), _bundle("a"), _export("web")]
CHANGED: list[Command] = [
    _bundle("b"),
    _export("*"),
    _export("db"),
    _export("db", DELETE),
    _export("web"),
]
DELETED: list[Command] = [
    _peering(state=p.DELETING, raw_deleted_at=raw_bytes(encode_time(10**18))),
    (Type.PEERING_TRUST_BUNDLE_DELETE, p.NameRequest(PEER)),
    (Type.PEERING_DELETE, p.NameRequest(PEER)),
]

IMPORTS = st.builds(imported, commands(*CATALOG_COMMANDS), of(PEER, PEER, "East", "west"))
PEERING = of(*ESTABLISHED, *CHANGED, *DELETED, (Type.PEERING_TERMINATE, p.TerminateRequest(IDS[0])))
