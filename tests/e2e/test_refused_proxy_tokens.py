"""A denial reaches a real sidecar whose token was deleted."""

import socket
from collections.abc import Iterator

import pytest

from proconsul.dev.mesh import Instance, Mesh, upstream
from proconsul.testing.worlds import AclSpec, Worlds
from tests.e2e.mesh_cases import Case, one_datacenter

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]


@pytest.fixture(scope="module")
def mesh(worlds: Worlds) -> Iterator[Mesh]:
    with one_datacenter(worlds, AclSpec()) as mesh:
        yield mesh


@pytest.fixture
def case(mesh: Mesh) -> Iterator[Case]:
    with Case(mesh) as case:
        yield case


def _token_of(case: Case, service: str) -> dict[str, str]:
    """Returns the newest token of a service."""
    tokens = case.mesh.primary.get("/v1/acl/tokens")
    own = (row for row in tokens if {"ServiceName": service} in row.get("ServiceIdentities", ()))
    accessor = max(own, key=lambda row: row["CreateIndex"])["AccessorID"]
    return dict(case.mesh.primary.get(f"/v1/acl/token/{accessor}"))


def _delete_token(case: Case, service: str) -> dict[str, str]:
    token = _token_of(case, service)
    case.mesh.primary.delete(f"/v1/acl/token/{token['AccessorID']}")
    return token


def _restart_agent(case: Case) -> None:
    case.world.agent(case.host()).kill()
    case.world.start_agent(case.host())


def _open(case: Case, caller: Instance) -> socket.socket:
    connection = case.enter_context(case.connect(caller.upstream_ports[case.s2]))
    connection.sendall(b"GET / HTTP/1.1\r\n")
    return connection


def test_its_agent_sends_it_denials_also_after_a_restart_and_allowed_calls_go_on(
    case: Case,
) -> None:
    s1 = case.service(case.s1, upstream(case.s2))
    s2 = case.service(case.s2, upstream(case.s3))
    s3 = case.service(case.s3)
    s1.reaches(case.s2, s2.id)
    s2.reaches(case.s3, s3.id)
    _delete_token(case, case.s2)
    for restarts in (False, True):
        if restarts:
            _restart_agent(case)
        held = _open(case, s1)
        denial = case.mesh.intention(case.s1, case.s2, "deny")
        s1.is_refused(case.s2, timeout_s=30 if restarts else 10)
        assert held.recv(1) == b""
        case.mesh.primary.delete(denial)
        s1.reaches(case.s2, s2.id)
        assert s2.call(case.s3) == s3.id
    assert set(s2.admin.stats("update_rejected").values()) == {0}


def test_one_that_its_restarted_agent_cannot_identify_admits_nobody_until_its_token_is_back(
    case: Case,
) -> None:
    s1 = case.service(case.s1, upstream(case.s2))
    s2 = case.service(case.s2)
    s2.envoy.kill()
    admin = case.envoy("other-token", f"-sidecar-for={s2.id}", case.mesh.token(case.s2))
    s1.reaches(case.s2, s2.id)
    token = _delete_token(case, case.s2)
    _restart_agent(case)
    s1.is_refused(case.s2, timeout_s=20)
    assert set(admin.stats("listener_manager.listener_removed").values()) == {1}
    fields = ("AccessorID", "SecretID", "ServiceIdentities")
    case.mesh.primary.put("/v1/acl/token", {name: token[name] for name in fields})
    s1.reaches(case.s2, s2.id, timeout_s=90)
