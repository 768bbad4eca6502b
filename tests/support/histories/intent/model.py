"""What the operator means by each step: who may call whom, which connections end, and who has which keys.

A step raises `Refused` if its command must fail, and `Impossible` if the model does not cover it in the
present state. In both cases it changes nothing. The argument `at` is the site where a command runs.
"""

from copy import deepcopy

from tests.support.histories.intent.calls import SERVICES, Calls, Site
from tests.support.histories.intent.directory import Directory
from tests.support.histories.intent.keys import Keys
from tests.support.histories.intent.losses import LOSABLE_STEPS, Loss
from tests.support.histories.intent.people import People
from tests.support.histories.intent.policy import (
    DEFAULTS,
    Content,
    Disconnect,
    Policy,
    Refused,
)
from tests.support.histories.preconditions import precondition

DIRECTORIES = ("ops", "team")
KEEP = "-access=keep"
RESTORE = "-access=restore"
WRITES = ("allow", "write", "apply")
"""These steps name the access that they grant. `Directory` says when an `apply` must be refused instead."""


def content_of(fields: tuple[str, ...]) -> Content:
    """Parses words like "web=allow"."""
    return dict(word.split("=") for word in fields)


class Model:
    def __init__(self, sites: list[Site]) -> None:
        """The first site is the primary."""
        self.sites = {site.name: site for site in sites}
        self.primary = sites[0]
        self.directories = {name: Directory(name, f"{name}0") for name in DIRECTORIES}
        self.policy.entries[DEFAULTS] = {"gateways": "local"}
        self.policy.tokens = {directory.token for directory in self.directories.values()}
        self.calls = Calls(self.sites)
        self.people = People()
        self.step = 0
        self._epoch = 0
        self._has_cut_off = False
        self._has_forced = False
        self._last_change = 0
        """The last step that may have changed more than keys."""
        self._taken_away: set[object] = set()
        self._spread()

    @property
    def policy(self) -> Policy:
        return self.primary.policy

    def take(self, kind: str, *arguments: str) -> None:
        """Takes a step, and lets its effects reach all present sites."""
        self.step += 1
        before = self.policy.grants() | self.policy.personal_tokens
        getattr(self, kind)(*arguments)
        if kind not in ("put", "snapshot"):
            self._last_change = self.step
        for site in self.sites.values():
            site.missed = site.missed | {kind} if site.absence else set()
        self._spread()
        after = self.policy.grants() | self.policy.personal_tokens
        returned = (after - before) & self._taken_away
        never_sent = self.policy.unsent.get(self._epoch, set()) if kind == "promote" else set()
        is_meant = kind in WRITES or RESTORE in arguments
        assert is_meant or returned <= never_sent, f"{kind} gives back {returned} without saying so"
        self._taken_away |= before - after

    def _spread(self) -> None:
        self.policy.note_primary(self.primary.name, self._epoch)
        self.primary.keys.share(set(self.policy.shares))
        for unsent in self.policy.unsent.values():
            unsent.intersection_update(self.policy.grants())
        for site in self.sites.values():
            if site.loss and not site.absence:
                self.policy.take_away(self.policy.unsent.pop(site.loss.epoch, set()))
        for site in self.sites.values():
            if site.absence:
                continue
            site.expelled = set(SERVICES if site.is_revoked else site.withdrawn)
            self._adopt(site, self.policy)
            self._learn_removals(site)
            if site is not self.primary:
                shares = self.policy.shares_with(site.name, is_branch=site.is_branch)
                site.keys.follow(self.primary.keys, list(shares))
            if site.loss:
                site.must_review |= site.loss.needs_review(self.policy, site.keys)
                site.loss = None
        self.calls.review()

    def _adopt(self, site: Site, policy: Policy) -> None:
        for request in policy.disconnects - site.policy.disconnects:
            self.calls.disconnect(site, request)
        site.policy = deepcopy(policy)

    def _present(self, name: str) -> Site:
        precondition(not self.sites[name].absence, f"{name} is absent")
        return self.sites[name]

    def _at_centre(self, at: str, directory: str = "") -> None:
        """Only a full member changes the policy. A directory's commands also need its token."""
        if self._present(at).is_branch:
            raise Refused("branch")
        if directory and self.directories[directory].token not in self.policy.tokens:
            raise Refused("ACL not found")

    # -- steps by hand

    def allow(self, at: str, source: str, destination: str) -> None:
        self._set_source(at, source, destination, "allow")

    def deny(self, at: str, source: str, destination: str) -> None:
        self._set_source(at, source, destination, "deny")

    def _set_source(self, at: str, source: str, destination: str, action: str) -> None:
        self._at_centre(at)
        self.policy.change(
            {destination: self.policy.entries.get(destination, {}) | {source: action}}
        )

    def delete(self, at: str, source: str, destination: str) -> None:
        actions = dict(self.policy.entries.get(destination, {}))
        self._present(at)
        if not actions.pop(source, ""):
            raise Refused("not found|does not exist|branch")
        self._at_centre(at)
        self.policy.change({destination: actions})

    def delete_by_http(self, at: str, source: str, destination: str) -> None:
        is_local = ":" not in source and source in self.policy.entries.get(destination, {})
        precondition(is_local and not self._present(at).is_branch, "the API cannot delete it")
        self.delete(at, source, destination)

    def disconnect(self, at: str, source: str, destination: str) -> None:
        self._at_centre(at)
        request = Disconnect(self.step, source, destination)
        changed = deepcopy(self.policy)
        changed.disconnects.add(request)
        self._adopt(self.primary, changed)

    def write(self, at: str, entry: str, *fields: str) -> None:
        """Replaces an entry. Without fields, it deletes it."""
        self._at_centre(at)
        self.policy.change({entry: content_of(fields)})

    def put(self, at: str, key: str, value: str = "") -> None:
        """Writes a key in this site. Without a value, it deletes it."""
        site = self.sites[at]
        precondition(site.absence != "off", f"{at} is off")
        if site is not self.primary and key.startswith(tuple(site.keys.shared)):
            raise Refused("read-only copy")
        site.keys.write(key, value)

    # -- directories

    def edit(self, directory: str, entry: str, *fields: str) -> None:
        """Replaces a file. Without fields, it deletes it."""
        files = self.directories[directory].files
        files.pop(entry, None)
        if fields:
            files[entry] = content_of(fields)

    def export(self, at: str, directory: str, *flags: str) -> None:
        self._at_centre(at, directory)
        self.directories[directory].export(self.policy, forces="-force" in flags)

    def diff(self, at: str, directory: str, *flags: str) -> None:
        self._at_centre(at, directory)
        self.directories[directory].diff(self.policy, prunes="-prune" in flags)

    def apply(self, at: str, directory: str, *flags: str) -> None:
        self._at_centre(at, directory)
        self.directories[directory].apply(self.policy, self.step, flags)

    def clone(self, directory: str) -> None:
        self.directories[directory].clone(self.policy, self.step)

    def apply_clone(self, at: str, directory: str, *flags: str) -> None:
        """Somebody adds an unrelated file to the second checkout, and applies that."""
        self._at_centre(at, directory)
        self.directories[directory].apply_clone(self.policy, prunes="-prune" in flags)

    def describe_token(self, at: str, directory: str) -> None:
        precondition(self.directories[directory].token in self.policy.tokens, "it is deleted")
        self._at_centre(at)

    def strip_token(self, at: str, directory: str) -> None:
        """Takes its policy away."""
        self.delete_token(at, directory)

    def delete_token(self, at: str, directory: str) -> None:
        token = self.directories[directory].token
        precondition(token in self.policy.tokens, "it is deleted already")
        self._at_centre(at)
        self.policy.tokens.remove(token)

    def create_token(self, at: str, directory: str) -> None:
        self._at_centre(at)
        self.directories[directory].token = token = f"{directory}{self.step}"
        self.policy.tokens.add(token)

    # -- people

    def add_person(self, at: str, person: str) -> None:
        precondition(not self._present(at).is_branch, "it is a branch")
        token = f"{person}{self.step}"
        self.people.tokens.setdefault(person, []).append(token)
        self.policy.personal_tokens.add(token)

    def dial(self, at: str, person: str) -> None:
        """She gets a certificate with her newest token, and saves it. The site may be cut off."""
        site = self.sites[at]
        token = self.people.newest(person)
        precondition(bool(token) and site.absence in ("", "cut"), "she cannot work there")
        if not self.accepts(site, token):
            raise Refused("ACL not found")
        self.people.certificates.append((token, at))

    def log_out(self, person: str) -> None:
        token = self.people.newest(person)
        precondition(self.accepts(self.primary, token), "she has no token")
        self.policy.personal_tokens.remove(token)

    def remove_person(self, at: str, person: str, *flags: str) -> None:
        self._at_centre(at)
        tokens = self.people.tokens.get(person, [])
        self.policy.personal_tokens.difference_update(tokens)
        self.people.removed.update(tokens)
        if "-keep-connections" not in flags:
            self.people.closed.update(tokens)
            for site in self.sites.values():
                if site.absence not in ("", "removed"):
                    self._assume_the_worst(site)

    def _assume_the_worst(self, absent: Site) -> None:
        """A site that does not confirm a removal may have signed for her as any identity."""
        self._cut_off(absent, ())
        if not absent.is_branch:
            self.people.total_cutoffs += 1

    def accepts(self, site: Site, personal_token: str) -> bool:
        return personal_token in site.policy.personal_tokens - site.removed_tokens

    def _learn_removals(self, site: Site) -> None:
        """The site that has signed for her closes connections, once it has heard of the removal."""
        news = self.people.closed - site.closed_tokens
        if any((token, site.name) in self.people.certificates for token in news):
            self._cut_off(site, ())
        if site.total_cutoffs < self.people.total_cutoffs:
            self.calls.allow_to_end(lambda route: site.name in (route.origin, route.target))
        site.total_cutoffs = self.people.total_cutoffs
        site.removed_tokens = set(self.people.removed)
        site.closed_tokens = set(self.people.closed)

    # -- machines

    def withdraw(self, name: str, service: str) -> None:
        site = self.sites[name]
        precondition(service not in site.expelled | site.withdrawn, "it has no such grant")
        site.withdrawn.add(service)
        self._cut_off(site, (service,))

    def grant(self, name: str, service: str) -> None:
        """Undoes a withdrawal."""
        site = self._present(name)
        precondition(service in site.withdrawn and not site.is_revoked, "nothing to undo")
        site.withdrawn.remove(service)
        self.calls.stop(site, (service,))

    def revoke(self, name: str) -> None:
        """Revokes the machine of the site's services, which keeps running."""
        site = self.sites[name]
        precondition(site.has_client and not site.is_revoked, "it has no client")
        site.is_revoked = True
        self._cut_off(site, SERVICES)

    def _cut_off(self, site: Site, services: tuple[str, ...]) -> None:
        """Envoy also closes the connections that it cannot tell from those of the services."""
        self._has_cut_off = True
        self.calls.allow_to_end(
            lambda route: (
                route.caller in services
                or self.calls.connections[route].is_shared
                or (site.is_branch and route.origin == site.name != route.target)
            )
        )

    def replace(self, name: str) -> None:
        """The machine of the site's services dies. Its successor gets all of them that were not withdrawn."""
        site = self._present(name)
        precondition(site.has_client or not site.is_relay, "it is the only server of a relay")
        site.is_revoked = False
        self.calls.stop(site, SERVICES)
        if not site.has_client:
            site.keys = Keys()
            site.must_review = False
            site.snapshots.clear()

    # -- sites

    def confine(self, name: str) -> None:
        site = self._present(name)
        precondition(not (site.is_relay or site.is_branch), "it is a relay or a branch")
        precondition(not any(other.absence for other in self.sites.values()), "a site is away")
        site.is_branch = True
        site.may_review = False
        site.snapshots.clear()
        self.calls.allow_to_end(lambda route: route.origin != route.target)
        if (
            self._has_cut_off
        ):  # It repeats the effect of earlier withdrawals and revocations (docs/design/envoy.md).
            self.calls.allow_to_end(lambda route: route.target == name)
        for route, connection in self.calls.connections.items():
            if route.origin == name != route.target:
                connection.must_end = "its caller's site was confined"

    def remove(self, name: str) -> None:
        site = self._present(name)
        precondition(not site.is_relay, "it is a relay")
        site.absence = "removed"
        self.calls.allow_to_end(lambda route: route.target == name != route.origin)
        if not site.is_branch:
            self.calls.allow_to_end(lambda route: route.origin != route.target)

    # -- events

    def leave(self, name: str, absence: str) -> None:
        site = self._present(name)
        precondition(site is not self.primary, "it is the primary")
        self._leave(site, absence)

    def _leave(self, site: Site, absence: str) -> None:
        site.absence = absence
        self.calls.interrupt(site)
        if absence == "off":
            self.calls.stop(site, SERVICES)

    def come_back(self, name: str) -> None:
        precondition(self.sites[name].absence in ("off", "cut"), "it is not away")
        self.sites[name].absence = ""

    def promote(self, name: str, *flags: str) -> None:
        """With -force, the primary has lost power. The site may have been away until then."""
        site = self.sites[name] if flags else self._present(name)
        former = self.primary
        precondition(site.is_relay and site is not former, "it is no other relay")
        _require_copies(site.policy, site.keys)
        if site.absence:
            originals = former.keys.values.items()
            shared = {row for row in originals if row[0].startswith(tuple(former.keys.shared))}
            is_covered = site.missed <= LOSABLE_STEPS and shared <= site.keys.values.items()
            precondition(is_covered, "the model does not cover what it has missed")
        self.primary = site
        self._epoch += 1
        if flags:
            self._has_forced = True
            site.absence = ""
            site.policy.unsent[self._epoch] = site.policy.grants() - former.policy.grants()
            states = ((each.policy, each.keys) for each in (former, site))
            former.loss = Loss.between(self._epoch, *states)
            self._leave(former, "off")
            for other in self.sites.values():
                other.may_review |= not other.is_branch

    def review(self, name: str) -> None:
        """Discards the site's conflicts."""
        site = self._present(name)
        precondition(site.may_review, "it has no conflicts")
        site.must_review = site.may_review = False

    def snapshot(self, name: str) -> None:
        site = self._present(name)
        site.snapshots.append(deepcopy((site.policy, site.keys, self.step)))

    def restore(self, name: str, age: str, choice: str = "") -> None:
        """`age` is 0 for the site's newest snapshot. A secondary then copies the primary's data again."""
        site = self._present(name)
        precondition(int(age) < len(site.snapshots), "it has no such snapshot")
        policy, keys, step = deepcopy(site.snapshots[-1 - int(age)])
        if not choice and step < self._last_change:
            saved = policy.tokens if site.is_branch else policy.grants()
            precondition(bool(saved - site.policy.grants()), "the product may be in doubt")
            raise Refused(KEEP)
        if site is self.primary:
            for former in (other.keys for other in self.sites.values() if other.loss):
                copies = {
                    row for row in former.values.items() if row[0].startswith(tuple(former.shared))
                }
                precondition(
                    policy.epoch == self._epoch or copies <= keys.known, "they would diverge"
                )
            if choice != RESTORE:
                is_alike = policy.shares.keys() == site.policy.shares.keys()
                precondition(is_alike and policy.holders == site.policy.holders, "sharing differs")
                policy = site.policy
            _require_copies(policy, keys)
            keys.known |= site.keys.known
            self._adopt(site, policy)
        elif choice == RESTORE:
            self.calls.allow_to_end(lambda route: route.target == name)
        site.keys = keys
        site.may_review |= self._has_forced and not site.is_branch  # Its keys may be from before.


def _require_copies(policy: Policy, keys: Keys) -> None:
    """The model leaves out a primary that lacks shared keys."""
    precondition(keys.shared >= policy.shares.keys(), "the sharing would be suspended")
