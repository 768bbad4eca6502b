"""Innocent events need no operator."""

import pytest

from tests.sim.federation.layouts import one_server, only_primary, server_and_client, starts_from
from tests.support.histories.generator import History, generate
from tests.support.histories.innocent import DAY_S, InnocentEvents, authorities_of
from tests.support.histories.innocent_generator import INNOCENT_SEEDS, INNOCENT_WEIGHTS
from tests.support.histories.ledger import Ledger
from tests.support.histories.optional import OptionalFeatures
from tests.support.histories.runner import play
from tests.support.simulation.federation import Federation
from tests.support.simulation.safety import SafetyViolation

IN_CI = {
    "a generated one": str(generate(400000)),
    "a shop is closed for three weeks, and the primary boots in 1970": (
        "400000 single:relay client:branch; absence dc2 21 +0; calm +0; boot_at a1 epoch +15"
    ),
}
FURTHER = {
    "a gateway waits months for a leader": str(generate(400112).with_random_features()),
    "a server is enrolled with only a dead one's address": str(
        generate(400080).with_random_features()
    ),
    "three servers are off until all certificates have expired": (
        "400000 single three; absence dc2 400 +0"
    ),
    "everything is off until then": "400000 client client; absence all 400 +0",
    "all clocks pass the end of the roots": (
        "400000 single:relay single single:branch; set_clock all 96000 +15; reboot all +15"
    ),
}


@pytest.mark.parametrize(
    "text",
    [
        *(pytest.param(text, id=name, marks=pytest.mark.ci) for name, text in IN_CI.items()),
        *(pytest.param(text, id=name, marks=pytest.mark.nightly) for name, text in FURTHER.items()),
    ],
)
def test_the_federation_heals_by_itself(text: str) -> None:
    outcome = play(History.parse(text))
    if outcome.failure:
        pytest.fail(outcome.report(), pytrace=False)


def test_sixty_seeds_have_every_kind_of_step() -> None:
    kinds = {step.split()[0] for seed in INNOCENT_SEEDS[:60] for step in generate(seed).steps}
    assert kinds == INNOCENT_WEIGHTS.keys()


@pytest.mark.ci
@starts_from(one_server)
@pytest.mark.parametrize("authority", ["agents", "mesh"])
def test_a_new_root_is_seen(federation: Federation, authority: str) -> None:
    ledger = Ledger(federation)
    events = InnocentEvents(ledger, OptionalFeatures(ledger))
    events.verify()
    if authority == "agents":
        federation["s1"].run("tls ca rotate -detach")
    else:
        settings = {"Provider": "consul", "Config": {"PrivateKeyBits": 384}}
        federation["s1"].put("/v1/connect/ca/configuration", settings)
    with pytest.raises(SafetyViolation, match="new root"):
        events.verify()


@starts_from(one_server)
def test_only_an_explicit_limit_stops_a_server_after_three_weeks(federation: Federation) -> None:
    s1 = federation["s1"]
    s1.power_off()
    federation.network.kernel.skip(21 * DAY_S)
    limit = s1.config / "limit.hcl"
    limit.write_text('server_rejoin_age_max = "168h"')
    s1.power_on()
    federation.sleep(1)
    assert "refusing to rejoin" in federation.journal.summary()
    limit.unlink()
    federation.until(s1.is_ready, 30)


@starts_from(one_server)
@pytest.mark.parametrize("year", [1970, 2099])
def test_a_boot_with_a_wrong_clock_changes_no_root(federation: Federation, year: int) -> None:
    s1 = federation["s1"]
    before = authorities_of(s1)
    s1.clock_offset_s = (year - 1970) * 365 * DAY_S - s1.wall()
    s1.restart()
    federation.until(s1.is_ready, 30)
    federation.sleep(3)
    s1.clock_offset_s = 0
    federation.sleep(3)
    assert authorities_of(s1) == before
    assert s1.get("/v1/agent/connect/ca/leaf/web")


@pytest.mark.ci
@starts_from(only_primary)
@pytest.mark.parametrize("had_address", [False, True])
def test_a_gateway_that_waits_for_its_agent_registers_the_present_address(
    federation: Federation, had_address: bool
) -> None:
    s1 = federation["s1"]
    s1.stop("agent")
    s1.has_address = had_address
    s1.restart("gateway")
    federation.sleep(1)
    s1.change_address()
    s1.has_address = True
    s1.start("agent")
    federation.sleep(20)
    assert s1.get("/v1/agent/service/mesh-gateway")["Address"] == s1.address


@pytest.mark.ci
@starts_from(server_and_client)
def test_a_client_that_leaves_is_a_warning_and_one_that_crashes_is_critical(
    federation: Federation,
) -> None:
    s1, c1 = federation.of("dc1")
    c1.run("leave")
    federation.until(lambda: "agent" not in c1.running)
    assert "machine-left" in federation.until(s1.status, 10).output
    c1.power_on()
    federation.until(c1.is_ready)
    c1.power_off()
    federation.sleep(30)
    assert "machine-silent" in s1.status().output
