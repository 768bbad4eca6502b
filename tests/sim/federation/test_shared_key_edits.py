"""Untouched copies follow through every edit of the `shared-keys` entries, and local keys stay.

See docs/design/replication.md.
"""

import json
from functools import partial
from itertools import count
from random import Random

import pytest

from proconsul.compat.releases import CONSUL_1_16
from proconsul.domain.kv.sharing import overlaps
from proconsul.state.portability import unshareable
from proconsul.util.steps import run_to_completion
from tests.sim.federation.layouts import hub_and_branch, starts_from, two_datacenters
from tests.sim.federation.test_shared_keys import two_relays_and_branch
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.shared_keys import (
    await_keys,
    end_sharing,
    entry,
    findings_at,
    is_read_only,
    keys_at,
    share,
    write,
)

EU = "prices/eu/"
PREFIXES = ("prices/", EU, "prices/eu/de/", "prices/us/", "prices/e", "stock/")
KEYS = [prefix + name for prefix in PREFIXES for name in "ab"]


class Site:
    """The oracle: what a site must hold, in terms of keys alone. No two writes have the same value."""

    def __init__(self) -> None:
        self.keys: dict[str, str] = {}
        self.written_here: set[str] = set()
        self.read_only: tuple[str, ...] = ()
        self.has_conflict = False
        self._ever_copied: set[str] = set()

    def synchronise(self, shared: dict[str, bool], originals: dict[str, str]) -> None:
        """`shared` has the site's prefixes, and for each whether it has `OverwriteLocalKeys`."""
        following: set[str] = set()
        self.has_conflict = False
        for prefix, overwrites in shared.items():
            if overwrites or self._is_untouched(prefix):
                following.add(prefix)
            else:
                self.has_conflict = True
                parts = (part for part in self._ever_copied if part.startswith(prefix))
                following.update(filter(self._is_untouched, parts))
        self._ever_copied |= following
        self.read_only = copied = tuple(following)
        self.written_here = {key for key in self.written_here if not key.startswith(copied)}
        self.keys = {key: value for key, value in self.keys.items() if not key.startswith(copied)}
        self.keys |= {key: value for key, value in originals.items() if key.startswith(copied)}

    def _is_untouched(self, prefix: str) -> bool:
        return not any(key.startswith(prefix) for key in self.written_here)


class History:
    """Random steps at the primary `s1` and at the site `t1`."""

    def __init__(self, federation: Federation, seed: int) -> None:
        self._federation = federation
        self._random = Random(seed)
        self._values = map(str, count())
        self._entries: dict[str, tuple[str, bool, bool]] = {}
        """By name: the prefix, whether the site is a member, and `OverwriteLocalKeys`."""
        self._originals: dict[str, str] = {}
        self._site = Site()
        self._is_away = False

    def run(self, steps: int) -> None:
        kinds = [self._edit] * 4 + [self._write_originals] * 3 + [self._write_locally] * 2
        for _ in range(steps):
            self._random.choice([*kinds, self._delete_entry, self._leave_or_return])()
            self._check()
        if self._is_away:
            self._leave_or_return()

    def _edit(self) -> None:
        """Writes an entry after deleting those in its way, so that edits also merge and rename."""
        random = self._random
        name = random.choice("xyz")
        prefix = random.choice(PREFIXES)
        for other, (taken, _, _) in list(self._entries.items()):
            if other != name and overlaps(prefix, taken):
                self._delete_entry(other)
                self._check()
        is_member = random.random() < 0.85
        overwrites = random.random() < 0.1
        print("share", name, prefix, is_member, overwrites)
        members = ["dc2" if is_member else "dc1"]
        fields = {"Prefix": prefix, "Datacenters": members, "OverwriteLocalKeys": overwrites}
        share(self._federation["s1"], Name=name, **fields)
        self._entries[name] = prefix, is_member, overwrites

    def _delete_entry(self, name: str = "") -> None:
        name = name or self._random.choice("xyz")
        print("delete", name)
        assert self._federation["s1"].http("DELETE", f"/v1/config/shared-keys/{name}")
        self._entries.pop(name, None)

    def _write_originals(self) -> None:
        values = {key: self._value() for key in self._random.sample(KEYS, 6)}
        print("write in the primary", values)
        write(self._federation["s1"], values)
        self._originals = {key: value for key, value in (self._originals | values).items() if value}

    def _write_locally(self) -> None:
        site = self._site
        key = self._random.choice(KEYS)
        value = self._value()
        if site.written_here and self._random.random() < 0.6:
            key = min(site.written_here)
            value = None
        print("write at the site", key, value)
        response = self._federation["t1"].http(
            "PUT" if value else "DELETE", f"/v1/kv/{key}", (value or "").encode()
        )
        assert bool(response) != key.startswith(site.read_only)
        if response and value:
            site.keys[key] = value
            site.written_here.add(key)
        elif response:
            site.keys.pop(key, None)
            site.written_here.discard(key)

    def _value(self) -> str | None:
        return next(self._values) if self._random.random() < 0.8 else None

    def _leave_or_return(self) -> None:
        """An absent site sees all edits at once, like those of one transaction."""
        self._is_away = not self._is_away
        print("away" if self._is_away else "back")
        if self._is_away:
            self._federation.cut_link("dc1", "dc2")
            t1 = self._federation["t1"]
            t1.restart()  # Otherwise its waiting query would later deliver the first of the edits.
            self._federation.until(lambda: t1.http("PUT", "/v1/kv/a"))
        else:
            self._federation.heal()
            self._federation.until(
                lambda: self._federation["s1"].http("PUT", "/v1/kv/a?dc=dc2"), 180
            )
            self._check()

    def _check(self) -> None:
        t1 = self._federation["t1"]
        site = self._site
        if not self._is_away:
            entries = self._entries.values()
            shared = {prefix: overwrites for prefix, is_member, overwrites in entries if is_member}
            site.synchronise(shared, self._originals)
            self._federation.until(lambda: self._prefixes_at(t1) == shared.keys(), 180)

        def agrees() -> bool:
            assert keys_at(t1, "prices/") | keys_at(t1, "stock/") == site.keys
            records = tuple(server_of(t1).store.tables.shared_prefixes)
            assert all(key.startswith(records) == key.startswith(site.read_only) for key in KEYS)
            return True

        self._federation.sleep(0.5)
        self._federation.until(agrees, 180)

    def _prefixes_at(self, machine: Machine) -> set[str]:
        return {entry["Prefix"] for entry in machine.get("/v1/config/shared-keys")}

    def check_findings(self) -> None:
        causes = {cause for _, cause in findings_at(self._federation["s1"])} - {"keys-lag"}
        assert causes == ({"keys-conflict"} if self._site.has_conflict else set())


@pytest.mark.parametrize(
    "seed", [pytest.param(n, marks=pytest.mark.nightly if n else pytest.mark.ci) for n in range(8)]
)
@starts_from(hub_and_branch)
def test_generated_edits_leave_a_site_with_the_keys_of_the_oracle(
    federation: Federation, seed: int
) -> None:
    history = History(federation, seed)
    for _ in range(4 if seed else 2):
        history.run(12)
        history.check_findings()


@starts_from(hub_and_branch)
def test_a_copy_follows_a_wider_entry_beside_a_local_key_which_stays(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    write(s1, {"prices/eu/milk": "1", "prices/us/tea": "1"})
    write(t1, {"prices/us/tea": "local"})
    share(s1, Prefix=EU)
    await_keys(t1, {"prices/eu/milk": "1", "prices/us/tea": "local"})
    share(s1)
    write(s1, {"prices/eu/milk": "2"})
    await_keys(t1, {"prices/eu/milk": "2", "prices/us/tea": "local"}, 2)
    assert f"other than those under '{EU}'" in findings_at(s1)["dc2", "keys-conflict"]
    end_sharing(s1)
    federation.until(lambda: t1.http("PUT", "/v1/kv/prices/eu/milk", b"local"), 2)
    share(s1)
    federation.sleep(2)
    assert set(keys_at(t1).values()) == {"local"}
    t1.run("kv delete prices/eu/milk")
    await_keys(t1, {"prices/eu/milk": "2", "prices/us/tea": "local"}, 2)
    t1.run("kv delete prices/us/tea")
    await_keys(t1, keys_at(s1), 2)


@starts_from(hub_and_branch)
def test_a_copy_follows_a_split_and_a_merge_in_one_transaction_and_stays_read_only(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    folder = federation.directory / "shares"
    folder.mkdir()
    for number, prefixes in enumerate(
        [["prices/"], [EU, "prices/us/"], ["prices/us/", EU], ["prices/"]]
    ):
        for path in folder.glob("share*.json"):
            path.unlink()
        for name, prefix in zip(("share1", "share2"), prefixes, strict=False):
            (folder / f"{name}.json").write_text(json.dumps(entry(Name=name, Prefix=prefix)))
        s1.run(f"config apply -prune -yes -force {folder}")  # The last step goes back.
        write(s1, {"prices/eu/milk": str(number), "prices/us/tea": str(number)})
        for _ in range(10 if number else 0):
            assert is_read_only(t1, EU)
            federation.sleep(0.01)
        await_keys(t1, keys_at(s1), 2)


@starts_from(two_datacenters)
def test_a_released_copy_keeps_out_no_server_and_follows_again_after_a_restore(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    before = unshareable(server_of(t1).store.tables, CONSUL_1_16)
    refusal = run_to_completion(before)
    write(s1, {"prices/milk": "1"})
    share(s1)
    await_keys(t1, keys_at(s1))
    end_sharing(s1)
    federation.until(lambda: not is_read_only(t1), 2)
    assert run_to_completion(unshareable(server_of(t1).store.tables, CONSUL_1_16)) == refusal
    t1.run(f"snapshot restore {federation.snapshot('dc2')}")
    write(s1, {"prices/milk": "2"})
    share(s1)
    await_keys(t1, keys_at(s1))


def _write_when_promoted(primary: Machine, values: dict[str, str]) -> None:
    for key, value in values.items():
        primary.federation.until(partial(primary.put, f"/v1/kv/{key}", value.encode()))


@pytest.mark.ci
@pytest.mark.parametrize("force", [False, pytest.param(True, marks=pytest.mark.nightly)])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        (EU, "prices/"),
        pytest.param("prices/", EU, marks=pytest.mark.nightly),
        pytest.param(EU, EU, marks=pytest.mark.nightly),
    ],
)
@starts_from(two_relays_and_branch)
def test_a_site_follows_after_it_has_missed_a_promotion_and_an_edit(
    federation: Federation, before: str, after: str, force: bool
) -> None:
    s1, t1, u1 = (federation[name] for name in ("s1", "t1", "u1"))
    share(s1, Prefix=before)
    federation.sleep(2)
    write(s1, {"prices/eu/milk": "1"})
    for machine in (t1, u1):
        await_keys(machine, keys_at(s1))
    u1.power_off()
    if force:
        s1.power_off()
    federation.until(partial(federation.promote, "dc2", force=force))
    _write_when_promoted(t1, {"prices/eu/milk": "2"})
    if before == after:
        end_sharing(t1)
    share(t1, Prefix=after)
    for machine in (s1, u1):
        machine.power_on()
        await_keys(machine, {"prices/eu/milk": "2"}, 180)


@pytest.mark.parametrize("prefix", ["prices/", pytest.param("prices/eu/m", marks=pytest.mark.ci)])
@starts_from(two_datacenters)
def test_no_edit_destroys_a_copy_that_the_new_primary_never_had(
    federation: Federation, prefix: str
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    write(s1, {"prices/eu/milk": "1"})
    share(s1, Prefix=EU, Datacenters=["dc1"])
    federation.promote("dc2")
    share(t1, Prefix=prefix)
    federation.until(lambda: ("dc1", "keys-diverged") in findings_at(t1))
    assert keys_at(s1) == {"prices/eu/milk": "1"}
    assert is_read_only(s1, "prices/eu/milk")
    end_sharing(t1)
    share(t1, Prefix=prefix, OverwriteLocalKeys=True)
    await_keys(s1, {})


@pytest.mark.nightly
@starts_from(two_relays_and_branch)
def test_an_edit_does_not_let_an_earlier_overwrite_discard_a_diverged_copy(
    federation: Federation,
) -> None:
    s1, t1, u1 = (federation[name] for name in ("s1", "t1", "u1"))
    share(s1, Prefix=EU, OverwriteLocalKeys=True)
    federation.until(lambda: is_read_only(t1, EU))
    t1.power_off()
    write(s1, {"prices/eu/late": "1"})
    await_keys(u1, keys_at(s1))
    s1.power_off()
    t1.power_on()
    federation.until(partial(federation.promote, "dc2", force=True))
    _write_when_promoted(t1, {"prices/eu/milk": "2"})
    share(t1, OverwriteLocalKeys=True)
    federation.until(lambda: "'prices/'" in findings_at(t1).get(("dc3", "keys-diverged"), ""), 180)
    assert keys_at(u1) == {"prices/eu/late": "1"}
