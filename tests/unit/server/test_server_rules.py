"""The parts of a server that only decide: bootstrap, tags, who may join, restores."""

import io
from collections.abc import Mapping
from copy import replace
from typing import Any

import pytest

from proconsul import VERSION
from proconsul.cluster.server_members import server_of
from proconsul.cluster.tags import client_tags, is_agent, lan_merge, wan_merge
from proconsul.domain.catalog import types as c
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.server import fsm as module
from proconsul.server.fsm import RaftFsm
from proconsul.server.lifecycle.bootstrap import first_configuration, may_bootstrap
from proconsul.server.peers.tags import server_tags
from proconsul.wire.raft import Suffrage
from tests.support.endpoint_support import ServerInMemory
from tests.support.server_support import server_config

CONFIG = server_config("s1", bootstrap_expect=3)


def _member(
    name: str, tags: Mapping[str, str], status: MemberStatus = MemberStatus.ALIVE
) -> Member:
    return Member(name, ("127.0.0.1", 8301), dict(tags), status, 1, 5, 2, 2, 5, 4)


def _server(name: str, **changes: str) -> Member:
    config = server_config(name, bootstrap_expect=3)
    tags = {**server_tags(config, wan=False), **changes}
    return _member(name, {k: v for k, v in tags.items() if v})


def _metas(*members: Member) -> list[Any]:
    metas = [server_of(member) for member in members]
    assert all(metas)
    return metas


def test_bootstrap_waits_for_all_servers_that_agree() -> None:
    three = [_server(f"s{i}") for i in (1, 2, 3)]
    assert may_bootstrap(_metas(*three), 3, "dc1")
    assert not may_bootstrap(_metas(*three[:2]), 3, "dc1")
    assert not may_bootstrap(_metas(*three), 0, "dc1")
    assert not may_bootstrap(_metas(*three[:2], _server("s3", dc="dc2")), 3, "dc1")
    assert not may_bootstrap(_metas(*three[:2], _server("s3", expect="5")), 3, "dc1")
    assert not may_bootstrap(_metas(*three[:2], _server("s3", bootstrap="1")), 3, "dc1")
    nonvoter = _metas(*three[:2], _server("s3", nonvoter="1"))
    assert not may_bootstrap(nonvoter, 3, "dc1")
    first = first_configuration([*nonvoter, *_metas(_server("x", dc="dc2"))], "dc1")
    assert [s.suffrage for s in first].count(Suffrage.NONVOTER) == 1
    assert len(first) == 3
    assert first == first_configuration(nonvoter[::-1], "dc1")


def test_tags_are_consuls() -> None:
    wan = replace(CONFIG, wan=CONFIG.lan, bootstrap=True)
    lan = server_tags(wan, wan=False)
    assert {"role", "dc", "id", "port", "vsn", "raft_vsn", "build", "ft_fs", "acls"} <= set(lan)
    assert (lan["expect"], lan["bootstrap"], lan["wan_join_port"]) == ("3", "1", "0")
    assert "wan_join_port" not in server_tags(wan, wan=True)
    assert "use_tls" not in lan
    tls = replace(CONFIG.rpc_tls, verify_outgoing=True, ca_file="ca.pem")
    assert server_tags(replace(CONFIG, rpc_tls=tls), wan=True)["use_tls"] == "1"
    assert client_tags(CONFIG.identity)["role"] == "node"
    for tags in (lan, client_tags(CONFIG.identity)):
        assert (tags["build"], tags["proconsul"]) == ("1.8.7:", VERSION), "who runs what"


@pytest.mark.parametrize(("enabled", "mode"), [(True, "1"), (False, "0")])
def test_acls_are_on_or_off_and_never_in_legacy_mode(enabled: bool, mode: str) -> None:
    identity = replace(CONFIG.identity, acls_enabled=enabled)
    assert client_tags(identity)["acls"] == mode
    for wan in (False, True):
        config = replace(CONFIG, identity=identity, wan=CONFIG.lan)
        assert server_tags(config, wan=wan)["acls"] == mode


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({}, None),
        ({"dc": "dc2"}, "part of wrong datacenter 'dc2'"),
        ({"segment": "x"}, "part of wrong segment 'x'"),
        ({"id": CONFIG.identity.node_id}, "conflicting node ID"),
        ({"role": "other", "dc": "dc2", "id": ""}, None),
    ],
)
def test_only_compatible_members_merge_into_the_lan(
    changes: dict[str, str], reason: str | None
) -> None:
    check = lan_merge(CONFIG.identity)
    response = check([_server("s1"), _server("s2", **changes)])
    assert (
        response is None if reason is None else response is not None and reason in response.reason
    )


def test_an_earlier_name_of_this_machine_does_not_keep_it_from_joining() -> None:
    check = lan_merge(CONFIG.identity)
    tags = {**_server("before").tags, "id": CONFIG.identity.node_id}
    for status in (MemberStatus.LEFT, MemberStatus.FAILED):
        assert check([_member("before", tags, status)]) is None
    assert "conflicting node ID" in str(check([_member("copy", tags)]))


def test_two_members_with_one_id_keep_nobody_else_from_joining() -> None:
    twin = {"id": "11111111-2222-3333-4444-000000000000"}
    assert lan_merge(CONFIG.identity)([_server("a", **twin), _server("b", **twin)]) is None


def test_the_wan_is_for_servers() -> None:
    assert wan_merge([_server("s1"), _server("s2", dc="dc2")]) is None
    client = _member("c", client_tags(CONFIG.identity))
    assert is_agent(client)
    assert str(wan_merge([client])) == "Member 'c' is not a server"


async def test_large_restores_are_frozen(monkeypatch: pytest.MonkeyPatch) -> None:
    frozen: list[int] = []
    monkeypatch.setattr(module.gc, "freeze", lambda: frozen.append(1))
    state = ServerInMemory()
    await state.apply(MessageType.REGISTER, c.RegisterRequest(node="n", address="10.0.0.1"))
    snapshot = b"".join(state.fsm.snapshot())
    other = RaftFsm()
    other.restore(io.BytesIO(snapshot))()
    assert other.store.catalog.node("n").value is not None
    assert not frozen
    monkeypatch.setattr(module, "FREEZE_BYTES_MIN", 10)
    other.restore(io.BytesIO(snapshot))()
    assert frozen == [1]


def test_chunked_commands_reach_the_state_machine() -> None:
    fsm = RaftFsm()
    command = encode_command(MessageType.REGISTER, c.RegisterRequest(node="n", address="10.0.0.1"))
    # ChunkInfo{op_num: 1, sequence_num, num_chunks: 2}
    assert fsm.apply(1, command[:5], b"\x08\x01\x18\x02", 1) is None
    fsm.apply(2, command[5:], b"\x08\x01\x10\x01\x18\x02", 1)
    assert fsm.store.catalog.node("n").value is not None
