"""A federation with every kind of site runs for 21 years, and no operator touches it.

See docs/design/certificates.md.
"""

import random

import pytest

from tests.support.simulation import years
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import Service
from tests.support.simulation.years import DAY_S, YEAR_S, Authority

SITES = "dc2", "dc3", "dc4", "dc5"
MERGED_S = 10 * DAY_S
"""Events that are this close together share a stop."""
STAGGER_S = 31 * DAY_S
STOPS_MAX = 150


class Decades:
    """The service `office` in the primary and a `till` in each other site call each other."""

    def __init__(self, federation: Federation, seed: int) -> None:
        self.federation = federation
        self.rng = random.Random(seed)
        federation.add_datacenter("dc1", s1="server,gateway")
        federation.add_datacenter("dc2", t1="server,gateway", c2="client")
        federation.add_outbound_only("dc3", u1="server,gateway")
        federation.add_branch("dc4", v1="server,gateway")
        federation.add_outbound_only("dc5", "-branch -often-offline", w1="server,gateway")
        self.office = Service(federation["s1"], "office", [f"till.{name}" for name in SITES])
        self.tills = {
            name: Service(federation.of(name)[-1], "till", ["office.dc1"]) for name in SITES
        }
        federation["s1"].run("intention create dc:dc1/office till")
        for name in SITES:
            federation["s1"].run(f"intention create dc:{name}/till office")
        self.absent: dict[str, float] = {}
        """By site: the time until which it stays off."""
        self.stops = 0
        self.seen: set[Authority] = set()
        self.verify()

    @property
    def now_s(self) -> float:
        return self.federation["s1"].wall()

    @property
    def present(self) -> list[str]:
        return [name for name in ("dc1", *SITES) if name not in self.absent]

    def in_use(self) -> dict[Authority, str]:
        servers = map(self.federation.server, self.present)
        return {each: server.datacenter for server in servers for each in years.authorities(server)}

    def next_stop(self) -> tuple[float, bool]:
        """Returns the time just after the next renewal, end or return, and whether a root is due then."""
        self.seen |= self.in_use().keys()
        events = [(each.ends_s, False) for each in self.seen if each.ends_s > self.now_s]
        events += ((until_s, False) for until_s in self.absent.values())
        for each in self.in_use():
            due_s = each.ends_s - each.lifetime_s / 2 + STAGGER_S * each.is_root
            if each.kind != "agents' signer":  # It is replaced with its root.
                events.append((max(due_s, self.now_s), each.is_root))
        first_s, _ = min(events)
        merged = [event for event in events if event[0] <= first_s + MERGED_S]
        return max(merged)[0] + 60, any(is_root for _, is_root in merged)

    def run_to_next_stop(self) -> None:
        """A random site is off meanwhile. When a root is due, it stays off for four years."""
        federation = self.federation
        self.stops += 1
        assert self.stops <= STOPS_MAX, "an authority is due, and is not renewed"
        stop_s, is_root_due = self.next_stop()
        if is_root_due and not self.absent:
            site = self.rng.choice(SITES)
            self.absent[site] = self.now_s + 4 * YEAR_S
        else:
            site = self.rng.choice(self.present)
            self.absent[site] = stop_s
        years.switch(federation, site, on=False)
        federation.network.kernel.skip(stop_s - self.now_s)
        self.check_lifetimes()
        federation.sleep(10)
        if is_root_due and "dc1" in self.present:
            self.let_roots_rotate()
        for name in [name for name, until_s in self.absent.items() if until_s <= self.now_s]:
            del self.absent[name]
            years.switch(federation, name, on=True)
        self.verify()
        if any(self.left(each) < 0.45 for each in self.in_use() if each.is_root):
            self.let_roots_rotate()  # A site has returned with an old root.
            self.verify()
        federation.until(lambda: all(self.left(each) > 0.45 for each in self.in_use()))

    def let_roots_rotate(self) -> None:
        years.run_for_hours(self.federation, 5)
        years.finish_rotation(self.federation)

    def left(self, authority: Authority) -> float:
        return (authority.ends_s - self.now_s) / authority.lifetime_s

    def check_lifetimes(self) -> None:
        for authority, site in self.in_use().items():
            assert self.left(authority) >= 0.25, f"the {authority.kind} of {site}"

    def verify(self) -> None:
        """Calls and writes work in both directions, for all sites that have power."""
        federation = self.federation
        for name in self.present[1:]:
            till = self.tills[name]
            federation.until(lambda till=till: till.calls(self.office), 300)
            federation.until(lambda till=till: self.office.calls(till), 300)
            federation.until(lambda name=name: federation["s1"].put(f"/v1/kv/a?dc={name}"))


@pytest.mark.timeout(1800)
@pytest.mark.nightly
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.explore) for n in (1, 2, 3))]
)
def test_21_years_need_no_operator(federation: Federation, seed: int) -> None:
    """Each site has one server. Several would elect a leader after each step of the clock."""
    decades = Decades(federation, seed)
    began_s = decades.now_s
    while decades.now_s < began_s + 21 * YEAR_S:
        decades.run_to_next_stop()
        print(f"Year {(decades.now_s - began_s) / YEAR_S:.2f}, off: {list(decades.absent)}")
    for name in decades.absent:
        years.switch(federation, name, on=True)
    decades.absent.clear()
    decades.verify()
    federation.until(federation["s1"].status, 300)
    agents_roots = {each for each in decades.seen if each.kind == "agents' root"}
    assert len(agents_roots) == 5
