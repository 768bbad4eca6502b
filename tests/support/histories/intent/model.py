"""What the operator means by each step: who may call whom, which connections end, and who has which keys.

A step raises `Refused` if its command must fail, and `Impossible` if the model does not cover it in the
present state. In both cases it changes nothing. The argument `at` is the site where a command runs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from copy import deepcopy
from dataclasses import dataclass, field
from itertools import product
from typing import NamedTuple

from tests.support.histories.intent.directory import Directory
from tests.support.histories.intent.keys import Keys
from tests.support.histories.intent.policy import (
    Caller,
    Content,
    Disconnect,
    Policy,
    Refused,
)
from tests.support.histories.preconditions import precondition

SERVICES = ("db", "web")
CALLS = (("web", "db"), ("db", "db"), ("db", "web"))
"""The caller and the called service. Every site runs both services, and calls every site."""
DIRECTORIES = ("ops", "team")
ANY_OTHER = "other"
"""A service or site that no intention names."""


class Route(NamedTuple):
    origin: str
    caller: str
    target: str
    called: str

    def __str__(self) -> str:
        return f"{self.caller}.{self.origin} to {self.called}.{self.target}"


@dataclass
class Connection:
    """An open connection. It must stay open unless a step has given a reason to end it."""

    opened: int
    """The number of the step after which it was opened."""
    is_shared: bool
    """True if a wildcard admitted callers then, so that Envoy cannot tell it from theirs (ADR 49)."""
    is_general: bool
    """True if its service could call from any full member then, which Envoy cannot tell apart (ADR 63)."""
    may_end: bool = False
    must_end: str = ""
    """The reason."""


@dataclass
class Site:
    name: str
    is_branch: bool
    is_relay: bool
    has_client: bool
    """True if its services run on a client machine, and not on its server."""
    absence: str = ""
    """It is "off", "cut" off, "removed", or present. A removed site keeps running."""
    policy: Policy = field(default_factory=Policy)
    """The primary's policy when the site was last present."""
    keys: Keys = field(default_factory=Keys)
    withdrawn: set[str] = field(default_factory=set)
    is_revoked: bool = False
    expelled: set[str] = field(default_factory=set)
    """The services that were withdrawn or revoked when the site was last present."""
    snapshots: list[tuple[Policy, Keys]] = field(default_factory=list)


def content_of(fields: tuple[str, ...]) -> Content:
    """Parses words like "web=allow"."""
    return dict(word.split("=") for word in fields)


class Model:
    def __init__(self, sites: list[Site]) -> None:
        """The first site is the primary."""
        self.sites = {site.name: site for site in sites}
        self.primary = sites[0]
        self.directories = {name: Directory(name, f"{name}0") for name in DIRECTORIES}
        self.policy.tokens = {directory.token for directory in self.directories.values()}
        self.connections: dict[Route, Connection] = {}
        self.step = 0
        self._epoch = 0
        self._has_cut_off = False
        self._spread()

    @property
    def policy(self) -> Policy:
        return self.primary.policy

    def take(self, kind: str, *arguments: str) -> None:
        """Takes a step, and lets its effects reach all present sites."""
        self.step += 1
        getattr(self, kind)(*arguments)
        self._spread()

    # -- what is expected

    def routes(self) -> Iterator[Route]:
        """Yields the calls that the network can carry, except between two sidecars that get no changes."""
        for origin, target, (caller, called) in product(
            self.sites.values(), self.sites.values(), CALLS
        ):
            is_local = origin is target and origin.absence != "off"
            is_carried = is_local or (origin.absence in ("", "removed") and not target.absence)
            if is_carried and not (caller in origin.expelled and called in target.expelled):
                yield Route(origin.name, caller, target.name, called)

    def passes(self, route: Route) -> bool:
        is_expelled = route.called in self.sites[route.target].expelled
        return self._allows(route) and not (is_expelled or self._has_expelled_caller(route))

    def note_opened(self, route: Route) -> None:
        is_shared = self._allows_any(route, (ANY_OTHER,))
        self.connections[route] = Connection(self.step, is_shared, self._allows_namesake(route))

    def _has_expelled_caller(self, route: Route) -> bool:
        origin = self.sites[route.origin]
        is_removed = origin.absence == "removed" and route.origin != route.target
        return is_removed or route.caller in origin.expelled

    def _caller(self, route: Route) -> Caller:
        is_branch = self.sites[route.origin].is_branch
        return Caller(route.caller, route.origin, is_branch, route.origin == route.target)

    def _allows(self, route: Route) -> bool:
        return self.sites[route.target].policy.allows(self._caller(route), route.called)

    def _allows_namesake(self, route: Route) -> bool:
        """Returns True if the call is admitted as one of any full member, whatever its site."""
        namesake = Caller(route.caller, ANY_OTHER, is_branch=False, is_local=False)
        policy = self.sites[route.target].policy
        return not self._caller(route).is_confined and policy.allows(namesake, route.called)

    def _allows_any(self, route: Route, services: tuple[str, ...]) -> bool:
        """Returns True if one of the services may call from a site that shares the route's filter chain.

        Each branch has chains of its own in the other sites. All remaining callers share theirs.
        """
        alike = [route._replace(origin=name) for name in self.sites]
        unconfined = [other for other in alike if not self._caller(other).is_confined]
        group = [route] if self._caller(route).is_confined else unconfined
        return any(
            self._allows(other._replace(caller=name)) for other in group for name in services
        )

    def _spread(self) -> None:
        self.policy.note_primary(self.primary.name, self._epoch)
        self.primary.keys.share(set(self.policy.shares))
        for site in self.sites.values():
            if site.absence:
                continue
            site.expelled = set(SERVICES if site.is_revoked else site.withdrawn)
            self._adopt(site, self.policy)
            if site is not self.primary:
                shares = self.policy.shares_with(site.name, is_branch=site.is_branch)
                site.keys.follow(self.primary.keys, list(shares))
        for route, connection in list(self.connections.items()):
            if route.called in self.sites[route.target].expelled:
                del self.connections[route]  # That sidecar gets no more changes.
            else:
                self._review(route, connection)

    def _review(self, route: Route, connection: Connection) -> None:
        """Follows "Open connections" in docs/tutorials/mesh.md."""
        has_namesakes = self._allows_namesake(route)
        if self._has_expelled_caller(route):
            connection.must_end = "its caller was withdrawn, revoked or removed"
        elif not self._allows_any(route, (*SERVICES, ANY_OTHER)):
            connection.must_end = "all callers are denied"
        elif not (self._allows(route) or connection.is_shared or has_namesakes):
            connection.must_end = "its caller has lost its intention"
        connection.may_end |= not self.passes(route) or (
            connection.is_general and not has_namesakes
        )

    def _adopt(self, site: Site, policy: Policy) -> None:
        for request in policy.disconnects - site.policy.disconnects:
            self._disconnect(site, request)
        site.policy = deepcopy(policy)

    def _disconnect(self, site: Site, request: Disconnect) -> None:
        """A request that a restore brings back may also close later connections."""
        for route, connection in self.connections.items():
            if route.target != site.name or request.destination not in (route.called, "*"):
                continue
            if self._caller(route).is_meant_by(request.source) and connection.opened < request.step:
                connection.must_end = f"step {request.step} has disconnected it"
            connection.may_end |= connection.is_shared or request.source.endswith(
                (route.caller, "*")
            )

    def _allow_to_end(self, is_affected: Callable[[Route], bool]) -> None:
        for route in filter(is_affected, self.connections):
            self.connections[route].may_end = True

    def _interrupt(self, site: Site) -> None:
        """Gives up the connections that cross the site's gateway, and all that it may relay."""
        self.connections = {
            route: connection
            for route, connection in self.connections.items()
            if route.origin == route.target
            or not (site.is_relay or site.name in (route.origin, route.target))
        }

    def _stop(self, site: Site, services: tuple[str, ...]) -> None:
        """Gives up the connections of these sidecars."""
        stopped = {(site.name, service) for service in services}
        self.connections = {
            route: connection
            for route, connection in self.connections.items()
            if stopped.isdisjoint((route[:2], route[2:]))
        }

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

    def delete_token(self, at: str, directory: str) -> None:
        token = self.directories[directory].token
        precondition(token in self.policy.tokens, "it is deleted already")
        self._at_centre(at)
        self.policy.tokens.remove(token)

    def create_token(self, at: str, directory: str) -> None:
        self._at_centre(at)
        self.directories[directory].token = token = f"{directory}{self.step}"
        self.policy.tokens.add(token)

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
        self._stop(site, (service,))

    def revoke(self, name: str) -> None:
        """Revokes the machine of the site's services, which keeps running."""
        site = self.sites[name]
        precondition(site.has_client and not site.is_revoked, "it has no client")
        site.is_revoked = True
        self._cut_off(site, SERVICES)

    def _cut_off(self, site: Site, services: tuple[str, ...]) -> None:
        """Envoy also closes the connections that it cannot tell from those of the services (ADR 62)."""
        self._has_cut_off = True
        self._allow_to_end(
            lambda route: (
                route.caller in services
                or self.connections[route].is_shared
                or (site.is_branch and route.origin == site.name != route.target)
            )
        )

    def replace(self, name: str) -> None:
        """The machine of the site's services dies. Its successor gets all of them that were not withdrawn."""
        site = self._present(name)
        precondition(site.has_client or not site.is_relay, "it is the only server of a relay")
        site.is_revoked = False
        self._stop(site, SERVICES)
        if not site.has_client:
            site.keys = Keys()
            site.snapshots.clear()

    # -- sites

    def confine(self, name: str) -> None:
        site = self._present(name)
        precondition(not (site.is_relay or site.is_branch), "it is a relay or a branch")
        precondition(not any(other.absence for other in self.sites.values()), "a site is away")
        site.is_branch = True
        site.snapshots.clear()
        self._allow_to_end(lambda route: route.origin != route.target)
        if (
            self._has_cut_off
        ):  # It repeats the effect of earlier withdrawals and revocations (ADR 62).
            self._allow_to_end(lambda route: route.target == name)
        for route, connection in self.connections.items():
            if route.origin == name != route.target:
                connection.must_end = "its caller's site was confined"

    def remove(self, name: str) -> None:
        site = self._present(name)
        precondition(not site.is_relay, "it is a relay")
        site.absence = "removed"
        self._allow_to_end(lambda route: route.target == name != route.origin)
        if not site.is_branch:
            self._allow_to_end(lambda route: route.origin != route.target)

    # -- events

    def leave(self, name: str, absence: str) -> None:
        site = self._present(name)
        precondition(site is not self.primary, "it is the primary")
        self._leave(site, absence)

    def _leave(self, site: Site, absence: str) -> None:
        site.absence = absence
        self._interrupt(site)
        if absence == "off":
            self._stop(site, SERVICES)

    def come_back(self, name: str) -> None:
        precondition(self.sites[name].absence in ("off", "cut"), "it is not away")
        self.sites[name].absence = ""

    def promote(self, name: str, *flags: str) -> None:
        """With -force, the primary has lost power."""
        site = self._present(name)
        precondition(site.is_relay and site is not self.primary, "it is no other relay")
        _require_copies(site.policy, site.keys)
        if flags:
            self._leave(self.primary, "off")
        self.primary = site
        self._epoch += 1

    def snapshot(self, name: str) -> None:
        site = self._present(name)
        site.snapshots.append(deepcopy((site.policy, site.keys)))

    def restore(self, name: str, age: str) -> None:
        """`age` is 0 for the site's newest snapshot. A secondary then copies the primary's data again."""
        site = self._present(name)
        precondition(int(age) < len(site.snapshots), "it has no such snapshot")
        policy, keys = deepcopy(site.snapshots[-1 - int(age)])
        if site is self.primary:
            _require_copies(policy, keys)
            keys.known |= site.keys.known
            self._adopt(site, policy)
        else:
            self._allow_to_end(lambda route: route.target == name)
        site.keys = keys


def _require_copies(policy: Policy, keys: Keys) -> None:
    """The model leaves out a primary that lacks shared keys."""
    precondition(keys.shared >= policy.shares.keys(), "the sharing would be suspended")
