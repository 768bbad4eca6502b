"""Which roots, keys and settings of the mesh are in force after a restore (docs/design/certificates.md)."""

from copy import replace
from itertools import product
from typing import Any, NamedTuple

import pytest

from proconsul.domain.federation.mesh_trust import MeshRoot, MeshTrust
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.anchors import CERTIFIED_NAMES, FEDERATION_ANCHORS, MeshAnchors
from proconsul.mesh.ca.restore import mesh_amendment
from proconsul.server.replication.fingerprint import FINGERPRINT, Fingerprint
from proconsul.state.errors import StateError
from proconsul.state.tables import CA_PROVIDER_SERIAL
from tests.support.endpoint_support import ServerInMemory
from tests.support.listed_machines import leader_with
from tests.support.trust_values import PRIMARY_SIGNER, SECONDARY_SIGNER, UNKNOWN_SIGNER

CERTIFICATES = {
    "a": PRIMARY_SIGNER.certificate,
    "b": SECONDARY_SIGNER.certificate,
    "c": UNKNOWN_SIGNER.certificate,
}


class CaState(NamedTuple):
    """Letters name the roots and their keys. The active root comes last."""

    roots: str
    keys: str
    settings: str = "saved"
    retired_keys: str = ""


def key_of(name: str, **fields: str) -> ca.CAConsulProviderState:
    return replace(ca.CAConsulProviderState(name, name, CERTIFICATES[name]), **fields)


def recorded(roots: str, version: int, cluster_id: str = "ours") -> MeshTrust:
    rows = tuple(MeshRoot(name, CERTIFICATES[name], cluster_id) for name in roots)
    return MeshTrust(version, cluster_id, roots[-1], rows)


def change(server: ServerInMemory, op: str, **fields: Any) -> None:
    server.commit(MessageType.CONNECT_CA, ca.CARequest(op=op, **fields))


async def server_with(
    state: CaState, *rows: MeshTrust, cluster_id: str = "ours", **settings: Any
) -> ServerInMemory:
    server = await leader_with(*rows, **settings)
    roots = [
        ca.CARoot(name, root_cert=CERTIFICATES[name], active=name == state.roots[-1])
        for name in state.roots
    ]
    change(server, ca.CA_SET_CONFIG, config=ca.CAConfiguration(cluster_id, state.settings))
    if roots:
        change(server, ca.CA_SET_ROOTS, roots=roots)
    for name in state.keys:
        change(server, ca.CA_SET_PROVIDER_STATE, provider_state=key_of(name))
    return server


def restore(present: ServerInMemory, saved: ServerInMemory) -> CaState:
    amendment = mesh_amendment(present)
    for command in amendment(saved.store) if amendment else ():
        assert not isinstance(saved.raft.commit(command), StateError)
    connect = saved.store.connect
    roots = sorted(connect.roots().value, key=lambda root: root.active)
    keys = sorted(connect.signing_states(), key=lambda key: key.private_key)
    config = connect.config().value
    return CaState(
        "".join(root.id for root in roots),
        "".join(key.private_key for key in keys if not key.is_retired),
        config.provider if config else "",
        "".join(key.private_key for key in keys if key.is_retired),
    )


@pytest.mark.parametrize(
    ("saved", "settings"),
    [
        (CaState("b", "b"), "saved"),
        (CaState("cb", "b"), "saved"),
        (CaState("a", "a"), "present"),
        (CaState("a", "b"), "present"),
        (CaState("c", "b"), "present"),
        (CaState("b", "ab"), "present"),
        (CaState("", "b"), "present"),
    ],
)
async def test_the_roots_never_go_back_and_the_settings_only_with_the_same_root_and_keys(
    saved: CaState, settings: str
) -> None:
    present = await server_with(CaState("ab", "b", "present"))
    await present.put_record(CERTIFIED_NAMES, ("web",), "machine")
    change(present, ca.CA_INCREMENT_PROVIDER_SERIAL)
    snapshot = await server_with(saved)
    assert restore(present, snapshot) == CaState("ab", "b", settings)
    assert snapshot.store.metadata.get(CERTIFIED_NAMES, "machine").value == ("web",)
    serials = {server.store.tables.max_index(CA_PROVIDER_SERIAL) for server in (present, snapshot)}
    assert len(serials) == 1


@pytest.mark.parametrize(
    ("roots", "cluster_id", "is_fixed", "acls_created", "is_ours"),
    [
        ("a", "theirs", False, (0, 0), False),
        ("ba", "theirs", False, (0, 0), True),
        ("a", "theirs", False, (1, 1), True),
        ("a", "theirs", False, (1, 2), False),
        ("a", "ours", False, (0, 0), True),
        ("a", "ours", True, (0, 0), False),
    ],
)
async def test_a_snapshot_is_of_our_mesh_by_a_root_the_acls_or_a_trust_domain_that_was_random(
    roots: str, cluster_id: str, is_fixed: bool, acls_created: tuple[int, int], is_ours: bool
) -> None:
    ours = CaState("b", "b", "present")
    theirs = CaState(roots, "a")
    present = await server_with(ours, connect_ca_config={"ClusterID": "ours"} if is_fixed else {})
    snapshot = await server_with(theirs, cluster_id=cluster_id)
    for server, created_ns in zip((present, snapshot), acls_created, strict=True):
        await server.put_record(FINGERPRINT, Fingerprint(acls_created_ns=created_ns))
    assert restore(present, snapshot) == (ours if is_ours else theirs)


async def test_a_snapshot_without_a_mesh_gets_none() -> None:
    present = await server_with(CaState("b", "b"), recorded("b", 1))
    assert restore(present, await leader_with()) == CaState("", "", "")


@pytest.mark.parametrize(
    ("saved", "record", "expected"),
    [
        (CaState("a", "a"), recorded("b", 6), CaState("b", "", retired_keys="a")),
        (CaState("a", "a"), recorded("cb", 6), CaState("cb", "", retired_keys="a")),
        (CaState("ba", "ab"), recorded("b", 6), CaState("b", "b", retired_keys="a")),
        (CaState("ba", "a"), recorded("a", 6), CaState("a", "a")),
        (CaState("ba", "a"), recorded("a", 5), CaState("ba", "a")),
        (CaState("ba", "a"), recorded("b", 4), CaState("ba", "a")),
        (CaState("a", "a"), recorded("b", 4), CaState("ab", "", retired_keys="a")),
        (CaState("a", "a"), recorded("b", 6, "theirs"), CaState("a", "a")),
        (CaState("", "a"), recorded("b", 6), CaState("", "a")),
    ],
)
async def test_without_a_key_the_recorded_roots_replace_older_ones_and_retire_their_keys(
    saved: CaState, record: MeshTrust, expected: CaState
) -> None:
    for present in (await leader_with(record), await server_with(CaState("c", ""), record)):
        assert restore(present, await server_with(saved, recorded("a", 5))) == expected


async def test_a_recorded_root_that_the_snapshot_has_keeps_its_intermediates() -> None:
    snapshot = await server_with(CaState("", "a"))
    root = ca.CARoot("a", root_cert=CERTIFICATES["a"], intermediate_certs=["cross"], active=True)
    change(snapshot, ca.CA_SET_ROOTS, roots=[root])
    restore(await leader_with(recorded("a", 6)), snapshot)
    assert snapshot.store.connect.active_root().value.intermediate_certs == ["cross"]


async def test_a_branch_keeps_its_own_roots() -> None:
    snapshot = await server_with(CaState("a", "a"))
    await snapshot.put_record(FEDERATION_ANCHORS, MeshAnchors())
    assert restore(await leader_with(recorded("b", 6)), snapshot) == CaState("a", "a")


async def test_only_the_key_of_a_root_is_retired_and_only_once() -> None:
    present = await leader_with(recorded("b", 6))
    for key_id, intermediate in product(("a", f"{ca.RETIRED_STATE}1:a"), ("", "intermediate")):
        snapshot = await server_with(CaState("a", ""))
        key = key_of("a", id=key_id, intermediate_cert=intermediate)
        change(snapshot, ca.CA_SET_PROVIDER_STATE, provider_state=key)
        restore(present, snapshot)
        is_renamed = snapshot.store.connect.provider_state(key_id) is None
        assert is_renamed == (key_id == "a" and not intermediate)
