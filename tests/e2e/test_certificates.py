"""Servers with wrong certificates are refused, and `federation status` names the reason."""

import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from proconsul.dev import proof
from proconsul.dev.spec import world_spec
from proconsul.dev.waiting import Missing
from proconsul.dev.world import World
from proconsul.pki import certs
from proconsul.testing.worlds import Worlds
from tests.e2e.e2e_support import (
    HEALED_S,
    failing_row,
    measured,
    nothing_exchanged,
    proven,
    status_shows,
)

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]


@pytest.fixture(scope="module")
def world(worlds: Worlds) -> Iterator[World]:
    with worlds(world_spec(2)) as world:
        proven("whole", proof.whole, world)
        proof.isolated(world)
        yield world
        nothing_exchanged(world)


def _pair(world: World, what: str) -> certs.KeyPair:
    server = certs.CertificateRole.SERVER
    ca = world.pki.authority
    match what:
        case "wrong CA":
            return certs.create_certificate(
                certs.create_ca(), server, datacenter="dc2", node="dc2-s1"
            )
        case "wrong SAN":
            return certs.create_certificate(ca, server, datacenter="dc7", node="dc7-s1")
        case "expired":
            past = datetime.now(UTC) - timedelta(days=3)
            return certs.create_certificate(
                ca, server, datacenter="dc2", node="dc2-s1", days=1, now=past
            )
        case "not yet valid":
            future = datetime.now(UTC) + timedelta(days=3)
            return certs.create_certificate(
                ca, server, datacenter="dc2", node="dc2-s1", days=1, now=future
            )
        case "no -node":
            return certs.create_certificate(ca, server, datacenter="dc2")
        case _:
            return certs.create_certificate(ca, server, datacenter="dc2", node="dc2-s1")


@pytest.mark.parametrize(
    ("what", "cause", "phrase"),
    [
        ("wrong CA", "certificate-of-unknown-authority", "ca_file"),
        ("wrong SAN", "certificate-lacks-name", "server.dc7.consul"),
        ("expired", "certificate-expired", "expired"),
        ("not yet valid", "certificate-not-yet-valid", "clock of one"),
        ("no -node", "certificate-lacks-name", "dc2-s1.server.dc2.consul"),
    ],
)
def test_refused_with_the_reason(world: World, what: str, cause: str, phrase: str) -> None:
    here = world.host("dc1-s1")
    there = world.host("dc2-s1")
    world.agent(there).kill()
    world.pki.replace(there, _pair(world, what))
    world.start_agent(there)
    key = f"refused/{what.replace(' ', '-')}"
    world.api(here).kv_put(key, "x")

    def named() -> None:
        row = failing_row(world, here, "dc2")
        failures = [row, *row["Servers"], *row["Gateways"]]
        if cause not in {failure.get("Cause") for failure in failures}:
            raise Missing(f"causes: {[(f.get('Hop'), f.get('Cause')) for f in failures]}")
        assert phrase in json.dumps(row)
        assert not row["Reachable"] or any(server["FailedHop"] for server in row["Servers"])

    measured(f"{what}: named by federation status", named)
    status_shows(world, here, 1, cause, "what to do")
    if what in {"wrong CA", "expired", "not yet valid"}:
        # Its own calls are refused, too: clients are verified by CA and time, not by name
        api = world.api(there, HEALED_S)
        status, _, _ = measured("it answers", lambda: api.request("GET", f"/v1/kv/{key}?dc=dc1"))
        assert status == 500


def test_the_federation_recovers_with_a_valid_certificate(world: World) -> None:
    there = world.host("dc2-s1")
    world.agent(there).kill()
    world.pki.replace(there, _pair(world, "right"))
    world.start_agent(there)
    proven("whole with a right certificate", proof.whole, world)
    status_shows(world, world.host("dc1-s1"), 0)
