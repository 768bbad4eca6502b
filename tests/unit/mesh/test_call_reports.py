"""What `connect dial` and a person's proxy report for the history."""

import asyncio
from urllib.parse import parse_qs

import pytest

from proconsul.mesh.builtin_proxy import single_call
from proconsul.mesh.builtin_proxy.routes import CalledService
from proconsul.net.stream import PushStream
from tests.unit.mesh.test_single_call import Mesh, mesh

__all__ = ["mesh"]

PLC = CalledService("ssh", "dc2", is_pinned=True)


def reports(mesh: Mesh) -> list[tuple[str, str]]:
    queries = (parse_qs(target.partition("?")[2]) for _, target, _, _ in mesh.agent.requests)
    return [(*row["target"], *row["outcome"]) for row in queries if "target" in row]


@pytest.fixture(autouse=True)
def _route(mesh: Mesh) -> None:
    mesh.leads_to("dc2")
    mesh.answers_as("dc2")


async def test_an_answered_call_has_connected(mesh: Mesh) -> None:
    assert await mesh.call(PLC) == "hello"
    assert reports(mesh) == [("ssh.dc2", "connected")]


async def test_a_silent_call_is_reported_while_it_is_open(
    mesh: Mesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def wait_for_report(_stream: PushStream) -> None:
        while not reports(mesh):  # noqa: ASYNC110 - the agent is a thread
            await asyncio.sleep(0.01)

    monkeypatch.setattr(single_call, "SILENCE_S", 0.01)
    mesh.application = wait_for_report
    await mesh.call(PLC)
    assert reports(mesh) == [("ssh.dc2", "connected")]


async def test_a_call_that_an_intention_denies_is_refused(mesh: Mesh) -> None:
    mesh.application = lambda _: asyncio.sleep(0)
    mesh.respond("connect/intentions/check", {"Allowed": False})
    assert "no intention allows" in await mesh.call(PLC)
    assert reports(mesh) == [("ssh.dc2", "refused")]


async def test_a_call_without_a_certificate_is_refused(mesh: Mesh) -> None:
    mesh.respond("agent/connect/ca/leaf/admin", "Permission denied", 403)
    assert "Cannot get a certificate" in await mesh.call(PLC)
    assert reports(mesh) == [("ssh.dc2", "refused")]


async def test_a_call_that_the_wrong_service_answers_has_failed(mesh: Mesh) -> None:
    mesh.answers_as("dc2", service="db")
    assert "Cannot reach" in await mesh.call(PLC)
    assert reports(mesh) == [("ssh.dc2", "failed")]
