"""Draws the steps of these histories. It takes each in a model, so that the next one fits the state."""

import random
from contextlib import suppress
from itertools import count

from tests.support.histories.intent.calls import SERVICES, Route
from tests.support.histories.intent.model import DIRECTORIES, KEEP, RESTORE, Model
from tests.support.histories.intent.people import PEOPLE
from tests.support.histories.intent.policy import (
    DESTINATIONS,
    MESH,
    PREFIXES,
    SHARES,
    Content,
    Refused,
)
from tests.support.histories.preconditions import Impossible, precondition

INTENT_SEEDS = range(500_000, 600_000)
INTENT_LAYOUTS = {
    "single:relay client:relay single:branch:outbound-only:often-offline": 3,
    "client:relay single:relay single:branch": 2,
    "single:relay single:relay client:branch:often-offline": 2,
    "single:relay single:relay client:branch:outbound-only": 1,
    "single:relay single:relay single:outbound-only:often-offline": 2,
    "single:relay single:relay single:outbound-only single:branch": 1,
    "single:relay single:relay single:branch single:branch:outbound-only": 1,
}
EPISODE_WEIGHTS = {
    "commit": 10, "pipeline": 2, "export": 2, "by_hand": 3, "incident": 5, "disconnect": 3, "token": 1,
    "share": 6, "price": 1, "local_key": 2, "withdrawal": 2, "revocation": 2, "replacement": 1,
    "absence": 4, "promotion": 4, "snapshot": 2, "restore": 3, "confinement": 9,
}  # fmt: skip
"""An episode is a method of `_Generator`, and has a few steps that belong together."""
HAZARD_WEIGHTS = {
    "outdated_checkout": 4, "race": 4, "wildcard": 3, "lost_primary": 4, "data_restore": 5, "choice": 3,
    "absence": 1, "promotion": 1, "incident": 1, "disconnect": 1,
}  # fmt: skip
"""The episodes of a history's second part, in which old state could bring access back."""
STEPS = 30
HAZARD_STEPS = 15
SPREAD_S = 3
"""A command has taken effect in all present sites after this time."""
KEYS = ("prices/eu/milk", "prices/eu/tea", "prices/us/milk", "prices/index")


def intent_steps(rng: random.Random, model: Model, length: int = STEPS) -> tuple[str, ...]:
    """Returns at least `length` steps, after which no site is away. It changes `model`."""
    generator = _Generator(rng, model)
    # People have random numbers of their own, so that a seed keeps the other steps that it has had.
    staff = _Generator(random.Random(hash(rng.getstate()[1])), model)
    staff.steps = generator.steps
    generator.begin()
    while len(generator.steps) < length:
        before = len(staff.steps)
        with suppress(Impossible):
            staff.person()
        length += len(staff.steps) - before
        generator.episode(EPISODE_WEIGHTS)
    generator.reunite()
    length = len(generator.steps) + HAZARD_STEPS
    while len(generator.steps) < length:
        generator.episode(HAZARD_WEIGHTS)
    generator.end()
    return tuple(generator.steps)


def _fields(content: Content) -> list[str]:
    return [f"{name}={value}" for name, value in content.items()]


class _Generator:
    def __init__(self, rng: random.Random, model: Model) -> None:
        self._rng = rng
        self._model = model
        self._prices = map(str, count(1))
        self.steps: list[str] = []

    def _take(self, kind: str, *arguments: str, pause_s: int = SPREAD_S) -> bool:
        """Adds a step, and returns False if its command must fail. Raises `Impossible`."""
        try:
            self._model.take(kind, *arguments)
            succeeds = True
        except Refused:
            succeeds = False
        self.steps.append(" ".join((kind, *arguments, f"+{pause_s}")))
        return succeeds

    def _take_together(self, *commands: tuple[str, ...]) -> None:
        """Adds concurrent commands. Only the first may raise `Impossible`, and none may be refused."""
        for words in commands:
            self._model.take(*words)
        self.steps.append(f"{' & '.join(map(' '.join, commands))} +{SPREAD_S}")

    def episode(self, weights: dict[str, int]) -> None:
        (name,) = self._rng.choices(list(weights), list(weights.values()))
        with suppress(Impossible):
            getattr(self, name)()

    def _happens(self, chance: float) -> bool:
        return self._rng.random() < chance

    def _site(self) -> str:
        return self._rng.choice(list(self._model.sites))

    def _at(self) -> str:
        """Returns a site for a command. A few are tried in a branch, which must refuse them."""
        present = [site for site in self._model.sites.values() if not site.absence]
        return self._rng.choices(present, [0.1 if site.is_branch else 1 for site in present])[
            0
        ].name

    def _member(self) -> str:
        """Returns a present full member."""
        sites = self._model.sites.values()
        return self._rng.choice([row.name for row in sites if not (row.absence or row.is_branch)])

    def _route(self) -> Route:
        """Returns a call, which usually passes."""
        routes = list(self._model.calls.routes())
        return self._rng.choices(
            routes, [1 if self._model.calls.passes(r) else 0.1 for r in routes]
        )[0]

    def _source(self, route: Route | None = None) -> str:
        """Returns a source that admits the route's caller, or by default any caller."""
        route = route or self._rng.choice(list(self._model.calls.routes()))
        is_branch = self._model.sites[route.origin].is_branch
        places = [f"dc:{route.origin}/", *["branches:" if is_branch else ""] * 2]
        return self._rng.choice(places) + ("*" if self._happens(0.25) else route.caller)

    def _entry(self) -> str:
        return self._rng.choices((*DESTINATIONS, *SHARES, MESH), (8, 4, 1, 2, 1, 1))[0]

    def _edited(self, entry: str, content: Content) -> Content:
        """Returns another content for an entry, or an empty one."""
        rng = self._rng
        if content and self._happens(0.2):
            return {}
        if entry == MESH:
            return {"only": "yes"}
        if entry in SHARES:
            sites = "*", "*", "branches,dc2", "branches,dc2", "dc1,dc2", "dc3", "dc2,dc3"
            others = [prefix for prefix in PREFIXES if prefix != content.get("prefix")]
            prefix = rng.choice(others if self._happens(0.6) else PREFIXES)
            share = {"prefix": prefix, "to": rng.choice(sites)}
            if content and self._happens(0.6):
                share["to"] = content["to"]
            return share | ({"overwrite": "yes"} if self._happens(0.15) else {})
        if content and self._happens(0.35):
            dropped = rng.choice(list(content))
            return {source: action for source, action in content.items() if source != dropped}
        return content | {self._source(): "deny" if self._happens(0.25) else "allow"}

    def begin(self) -> None:
        """Most calls pass, some keys are shared, and the primary has a snapshot."""
        rng = self._rng
        for key in KEYS:
            self._take("put", "dc1", key, next(self._prices), pause_s=0)
        sites = rng.choice(("*", "branches,dc2", "dc2,dc3"))
        self._take(
            "write", "dc1", "prices", f"prefix={rng.choice(PREFIXES)}", f"to={sites}", pause_s=0
        )
        sources = (place + rng.choice(("web", "web", "*")) for place in ("", "branches:"))
        self._take("write", "dc1", "db", *(f"{source}=allow" for source in sources), pause_s=0)
        self._take("export", "dc1", "ops", pause_s=0)
        self._take("snapshot", "dc1")

    def reunite(self) -> None:
        for site in self._model.sites.values():
            if site.absence:
                self._take("come_back", site.name)

    def end(self) -> None:
        """All sites return, and the last one may then be removed."""
        self.reunite()
        if self._happens(0.2):
            self._take("remove", max(self._model.sites))

    # -- directories

    def commit(self) -> None:
        """Somebody edits files, and the pipeline applies them. It may run again after an undoing by hand."""
        directory = self._rng.choices(DIRECTORIES, (2, 1))[0]
        files = self._model.directories[directory].files
        for entry in dict.fromkeys(self._entry() for _ in range(self._rng.choice((1, 1, 2)))):
            content = self._edited(entry, files.get(entry, {}))
            self._take("edit", directory, entry, *_fields(content), pause_s=0)
        before = self._model.policy.entries.get(entry, {})
        self.pipeline(directory)
        if self._happens(0.4):
            return
        added = self._model.policy.entries.get(entry, {}).keys() - before.keys()
        if entry in DESTINATIONS and len(added) == 1:
            self._take("delete", self._at(), *added, entry)
        else:
            self._take("write", self._at(), entry, *_fields(before))
        self.pipeline(directory)

    def pipeline(self, directory: str = "") -> None:
        """After a conflict, somebody may overrule it, or take the live entries into the files."""
        directory = directory or self._rng.choice(DIRECTORIES)
        at = self._at()
        flags = ["-prune"] * self._happens(0.6)
        self._take("diff", at, directory, *flags, pause_s=0)
        flags += ["-yes"] * self._happens(0.3)
        if self._take("apply", at, directory, *flags) or self._happens(0.3):
            return
        if self._happens(0.6):
            self._take("apply", at, directory, *flags, "-force")
        else:
            self._take("export", at, directory, "-force", pause_s=0)

    def export(self) -> None:
        self._take("export", self._at(), self._rng.choices(DIRECTORIES, (4, 1))[0], pause_s=0)

    def token(self) -> None:
        directory = self._rng.choice(DIRECTORIES)
        self._take("delete_token", self._at(), directory)
        self._take("apply", self._at(), directory, "-prune", "-force", pause_s=0)
        self._take("create_token", self._model.primary.name, directory)

    # -- by hand

    def by_hand(self) -> None:
        entry = self._entry()
        before = self._model.policy.entries.get(entry, {})
        if entry in DESTINATIONS and self._happens(0.6):
            self._take("allow", self._at(), self._source(), entry)
            return
        self._take("write", self._at(), entry, *_fields(self._edited(entry, before)))
        if self._happens(0.3):
            self._take("write", self._at(), entry, *_fields(before))

    def incident(self) -> None:
        """Somebody takes a caller's access away. The pipeline may run before that is undone."""
        route = self._route()
        actions = self._model.policy.entries.get(route.called, {})
        is_deletion = bool(actions) and self._happens(0.5)
        source = self._rng.choice(list(actions)) if is_deletion else self._source(route)
        self._take("delete" if is_deletion else "deny", self._at(), source, route.called)
        if self._happens(0.4):
            self._take("disconnect", self._at(), source, route.called)
        if self._happens(0.5):
            self.pipeline(self._model.policy.owner_of(route.called) or "ops")
        if self._happens(0.5):
            self._take(actions.get(source, "delete"), self._at(), source, route.called)

    def disconnect(self) -> None:
        route = self._route()
        destination = "*" if self._happens(0.2) else route.called
        self._take("disconnect", self._at(), self._source(route), destination)

    # -- people

    def person(self) -> None:
        """At times, somebody is added or dials. She may then log out, and be removed."""
        if not self._happens(0.2):
            return
        person = self._rng.choice(PEOPLE)
        if not self._model.people.newest(person) or self._happens(0.4):
            self._take("add_person", self._at(), person)
        self._take("dial", self._site(), person, pause_s=0)
        if self._happens(0.25):
            self._take("log_out", person)
        if self._happens(0.5):
            self._take(
                "remove_person", self._at(), person, *["-keep-connections"] * self._happens(0.2)
            )

    # -- keys

    def share(self) -> None:
        """An entry is edited while one of its prices changes. A site may be cut off meanwhile."""
        entry = self._rng.choices(SHARES, (6, 1))[0]
        before = self._model.policy.entries.get(entry, {})
        content = self._edited(entry, before)
        prefix = max((side.get("prefix", "") for side in (before, content)), key=len)
        away = self._site() if self._happens(0.3) else ""
        if away:
            self._take("leave", away, "cut", pause_s=0)
        self._take("write", self._at(), entry, *_fields(content), pause_s=0)
        self.price(prefix=prefix)
        if away:
            self._take("come_back", away)

    def price(self, at: str = "", prefix: str = "") -> None:
        key = self._rng.choice([key for key in KEYS if key.startswith(prefix)])
        value = [] if self._happens(0.15) else [next(self._prices)]
        self._take("put", at or self._model.primary.name, key, *value)

    def local_key(self) -> None:
        self.price(self._site())

    # -- machines and sites

    def withdrawal(self) -> None:
        site = self._site()
        service = self._rng.choice(SERVICES)
        self._take("withdraw", site, service)
        if self._happens(0.3):
            self.restore()
        if self._happens(0.6):
            self._take("grant", site, service)

    def revocation(self) -> None:
        """The next such episode replaces the revoked machine."""
        for site in self._model.sites.values():
            if site.has_client:
                self._take("replace" if site.is_revoked else "revoke", site.name)

    def replacement(self) -> None:
        self._take("replace", self._site())

    def confinement(self) -> None:
        self._take("confine", "dc3")

    # -- events

    def absence(self) -> None:
        site = self._model.sites[self._site()]
        if site.absence:
            self._take("come_back", site.name)
        else:
            self._take("leave", site.name, self._rng.choice(("off", "cut", "cut")))

    def promotion(self) -> None:
        """Somebody may go on writing prices in the former primary."""
        former = self._model.primary.name
        self._take(
            "promote", "dc2" if former == "dc1" else "dc1", *["-force"] * self._happens(0.25)
        )
        if self._happens(0.6):
            self.price(former)

    def snapshot(self) -> None:
        site = self._model.primary.name if self._happens(0.5) else self._site()
        self._take("snapshot", site, pause_s=0)

    def restore(self, choice: str = RESTORE) -> None:
        saved = [site for site in self._model.sites.values() if site.snapshots]
        site = self._rng.choice(saved)
        age = str(self._rng.randrange(len(site.snapshots)))
        self._take("restore", site.name, age, *choice.split())

    # -- old state

    def _allowed(self) -> tuple[str, str]:
        """Returns an allowing source and its destination. It first adds one if there is none."""
        if "allow" not in self._model.policy.sources().values():
            self._take("allow", self._model.primary.name, "web", "db")
        sources = self._model.policy.sources()
        return self._rng.choice([key[::-1] for key in sources if sources[key] == "allow"])

    def _take_away(self, at: str) -> None:
        """Deletes a token, or deletes or denies an allowing source."""
        if self._happens(0.3):
            with suppress(Impossible):
                self._take("delete_token", at, self._rng.choice(DIRECTORIES))
                return
        self._take("deny" if self._happens(0.3) else "delete", at, *self._allowed())

    def _renew_tokens(self) -> None:
        for name, directory in self._model.directories.items():
            if directory.token not in self._model.policy.tokens:
                self._take("create_token", self._model.primary.name, name)

    def outdated_checkout(self) -> None:
        """One checkout applies a change. Another one that lacks it is applied afterwards."""
        self._renew_tokens()
        at = self._member()
        directory = self._model.directories["ops"]
        self._take("export", at, "ops", "-force", pause_s=0)
        self._take("clone", "ops", pause_s=0)
        entry = self._rng.choice(DESTINATIONS)
        content = self._edited(entry, directory.files.get(entry, {}))
        self._take("edit", "ops", entry, *_fields(content), pause_s=0)
        self._take("apply", at, "ops", "-prune")
        self._take("apply_clone", self._member(), "ops", *["-prune"] * self._happens(0.7))

    def race(self) -> None:
        """One operator takes access away, while another changes something else in the same row."""
        first = self._member()
        second = self._member()
        if self._happens(0.5):
            name = self._rng.choice(DIRECTORIES)
            self._take_together(("describe_token", first, name), ("strip_token", second, name))
            self._renew_tokens()
            return
        source, destination = self._allowed()
        other = self._source()
        precondition(other != source, "the order would matter")
        self._take_together(
            ("delete", first, source, destination), ("allow", second, other, destination)
        )

    def wildcard(self) -> None:
        """A wildcard admits callers, and is deleted while another source stays."""
        destination = self._rng.choice(DESTINATIONS)
        self._take("allow", self._member(), self._source(), destination)
        self._take("allow", self._member(), "*", destination)
        self._take("delete_by_http", self._member(), "*", destination)

    def lost_primary(self) -> None:
        """Access is taken away while the other relay is absent. That one is then promoted by force."""
        self._allowed()
        former = self._model.primary
        successor = "dc2" if former.name == "dc1" else "dc1"
        self._take("leave", successor, self._rng.choice(("off", "cut")))
        for _ in range(self._rng.randint(1, 3)):
            self._take_away(former.name)
        if self._happens(0.4):
            self._take("put", former.name, self._rng.choice(KEYS))
        self._take("promote", successor, "-force")
        if self._happens(0.5):
            self._rng.choice((self.incident, self.by_hand, self.choice))()
        self._take("come_back", former.name)
        if self._happens(0.3):
            self.choice()
        if self._happens(0.6):
            self._take("review", former.name)

    def data_restore(self) -> None:
        """Somebody wants a key back from a snapshot. Usually, access has been taken away since."""
        site = self._model.primary.name if self._happens(0.7) else self._site()
        self._take("snapshot", site, pause_s=0)
        if self._happens(0.8):
            self._take_away(self._member())
        self.price()
        if not self._take("restore", site, "0"):
            self._take("restore", site, "0", KEEP if self._happens(0.7) else RESTORE)

    def choice(self) -> None:
        """Any snapshot is restored, with either choice or with none."""
        self.restore(self._rng.choice(("", KEEP, KEEP, RESTORE)))
