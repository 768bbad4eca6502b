"""Every view at the hub names the fault that was injected, and none stays red after its end."""

import random
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import combinations

import pytest

from proconsul.federation.status import datacenter
from tests.sim.federation.layouts import starts_from
from tests.sim.federation.test_finding_history import now_s
from tests.support.simulation.federation import Federation
from tests.support.simulation.known_faults import FAULTS, Fault, four_sites
from tests.support.simulation.machine import Machine
from tests.support.simulation.views import (
    Verdict,
    dial_error,
    green_seconds,
    in_history,
    unknown_commands,
    verdicts,
)

SETTLE_S = 60
"""After this time, the views must have noticed a fault or its end."""
SYNONYMS = {"server-down": "server-unreachable"}
"""A dead server has one name in its own datacenter and another one outside, with the same remedy."""
HELPFUL_ERROR = r"`proconsul (federation )?status|its disk is full"
OF_HUB_GATEWAY = ("hub gateway", "hub token")
IN_CI = {fault.cause: name for name, fault in reversed(FAULTS.items())}.values()
"""The first fault with each cause."""
PAIRS = random.Random(86).sample(
    [pair for pair in combinations(FAULTS, 2) if FAULTS[pair[0]].site != FAULTS[pair[1]].site], 24
)


def causes_in(verdict: Verdict, *sites: str) -> set[str]:
    """Returns the causes at these sites."""
    places = (root.partition(" ") for root in verdict.roots)
    return {SYNONYMS.get(cause, cause) for site, _, cause in places if site in sites}


def names(verdict: Verdict, fault: Fault) -> bool:
    return fault.cause in causes_in(verdict, fault.site, *["dc1"] * fault.is_link)


def untruths(fault: Fault, views: dict[str, Verdict]) -> Iterator[str]:
    """Yields each way in which a view differs from the truth about a single fault."""
    for view, verdict in views.items():
        is_alone = (verdict.remedies or len(verdict.roots)) == 1
        if not (verdict.is_red and names(verdict, fault) and is_alone):
            yield f"{view} is {'red' if verdict.is_red else 'green'} with {sorted(verdict.roots)}"
            yield verdict.text
        yield from (f"{view} advises `{line}`" for line in unknown_commands(verdict.text))
    if fault.remedy not in views["federation status SITE"].text:
        yield f"the remedy lacks {fault.remedy!r}: {views['federation status SITE'].text}"


def sites_of(rows: Iterable[str]) -> set[str]:
    return {row.split()[0] for row in rows}


def untruths_of_history(server: Machine, live: Verdict) -> Iterator[str]:
    """The history has each root cause of the live view, and at other sites only a failing replication."""
    recorded = in_history(server)
    blamed = sites_of(row for row in recorded if not row.endswith(" replication"))
    if not (live.roots <= recorded and blamed <= sites_of(live.roots)):
        yield f"the history has {sorted(recorded)}, and the console {sorted(live.roots)}"


def untruths_of_dial(federation: Federation, *, must_fail: bool) -> Iterator[str]:
    """`connect dial` has no permission to diagnose, so its error leads to a view unless it has the cause."""
    error = dial_error(federation["s1"], "office", "till.dc2")
    if must_fail and error is None:
        yield "connect dial works"
    if error and (not re.search(HELPFUL_ERROR, str(error)) or unknown_commands(str(error))):
        yield f"connect dial says: {error}"


def assert_all_green(federation: Federation, sites: Sequence[str]) -> None:
    views = verdicts(federation["s1"], sites)
    assert {view: row.roots for view, row in views.items() if row.is_red or row.roots} == {}
    assert not in_history(federation["s1"])
    assert dial_error(federation["s1"], "office", "till.dc2") is None


def check_alone(federation: Federation, name: str) -> None:
    fault = FAULTS[name]
    fault.begin(federation)
    federation.sleep(SETTLE_S)
    views = verdicts(federation["s1"], [fault.site])
    found = [
        *untruths(fault, views),
        *untruths_of_history(federation["s1"], views["the console"]),
        *untruths_of_dial(federation, must_fail=fault.stops_till),
    ]
    assert not found, "\n".join([name, *found])
    fault.end(federation)
    federation.sleep(SETTLE_S)
    assert_all_green(federation, [fault.site])


@pytest.mark.parametrize(
    "name",
    [
        pytest.param("branch gateway", marks=pytest.mark.nightly),
        pytest.param("hub gateway", marks=pytest.mark.ci),
        pytest.param("shop gateway", marks=pytest.mark.nightly),
        pytest.param("member outbound link", marks=pytest.mark.nightly),
    ],
)
@starts_from(four_sites)
def test_a_crash_of_the_hub_turns_no_part_of_an_outage_green(
    federation: Federation, name: str
) -> None:
    s1 = federation["s1"]
    fault = FAULTS[name]
    fault.begin(federation)
    federation.sleep(SETTLE_S)
    sites = sites_of(row for row in in_history(s1) if not row.endswith(" replication"))
    noticed_s = now_s(s1)
    federation.sleep(30)
    s1.stop("agent")
    federation.sleep(15)
    s1.start("agent")
    federation.sleep(SETTLE_S)
    assert not list(untruths_of_history(s1, verdicts(s1, [fault.site])["the console"]))
    ended_s = now_s(s1)
    fault.end(federation)
    federation.sleep(SETTLE_S)
    assert sites
    assert {site: green_seconds(s1, site, noticed_s, ended_s) for site in sites} == {
        site: [] for site in sites
    }


@pytest.mark.ci
@starts_from(four_sites)
def test_a_stopped_gateway_is_named_with_its_own_remedy(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    federation["t1"].stop("gateway")
    federation["u1"].stop("agent")
    federation.sleep(SETTLE_S)
    output = federation["s1"].status().output
    assert re.findall(r"^(dc\d) .* NO .*  (\w+)$", output, re.MULTILINE) == [
        ("dc2", "tunnel"),
        ("dc3", "server"),
    ]
    assert "what to do: on t1, run `systemctl restart proconsul-gateway`" in output
    assert [word for word in ("SNI", "firewall", "federation remove") if word in output] == []
    monkeypatch.setattr(datacenter, "GONE_AFTER_S", SETTLE_S / 2)
    assert "`proconsul federation remove dc3`" in federation["s1"].status().output


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.ci if name in IN_CI else pytest.mark.nightly)
        for name in FAULTS
    ],
)
@starts_from(four_sites)
def test_all_views_name_the_fault_until_it_ends(federation: Federation, name: str) -> None:
    check_alone(federation, name)


@pytest.mark.ci
@starts_from(four_sites)
def test_a_wrong_clock_at_the_hub_does_not_hide_a_site_whose_clocks_are_all_wrong(
    federation: Federation,
) -> None:
    for node in ("c1", "v1", "v2", "v3"):
        federation[node].clock_offset_s = 45
    federation.sleep(SETTLE_S)
    views = verdicts(federation["s1"], ["dc1", "dc4"])
    assert {row.roots for row in views.values()} == {
        frozenset({"dc1 clock-skew", "dc4 clock-skew"})
    }


@pytest.mark.nightly
@pytest.mark.parametrize(
    "pair",
    [*PAIRS[:6], *(pytest.param(pair, marks=pytest.mark.explore) for pair in PAIRS[6:])],
    ids=" and ".join,
)
@starts_from(four_sites)
def test_a_fault_does_not_hide_one_at_another_site(
    federation: Federation, pair: tuple[str, str]
) -> None:
    """The hub's gateway is the exception, because all probes of the sites pass through it."""
    faults = [FAULTS[name] for name in pair]
    sites = [fault.site for fault in faults]
    for fault in faults:
        fault.begin(federation)
    federation.sleep(SETTLE_S)
    visible = [FAULTS[name] for name in pair if name in OF_HUB_GATEWAY] or faults
    found = [
        f"{view} lacks {fault.cause} at {fault.site}: {sorted(verdict.roots)}"
        for view, verdict in verdicts(federation["s1"], sites).items()
        for fault in visible
        if not (verdict.is_red and names(verdict, fault))
    ]
    assert not found, "\n".join(found)
    for fault in faults:
        fault.end(federation)
    federation.sleep(SETTLE_S)
    assert_all_green(federation, sites)
