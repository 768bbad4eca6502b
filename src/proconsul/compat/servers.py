"""Finds the server that lacks a capability, and builds the error that names it."""

from collections.abc import Iterable, Sequence
from functools import reduce
from operator import and_
from typing import NamedTuple

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import BASELINE_VERSION, Release
from proconsul.util.refusal import Refusal


class Requirement(NamedTuple):
    """A part of a write that not every server can store."""

    subject: str
    """The part as errors name it, such as `Service.Ports`."""
    needs: Capability


class ServerRelease(NamedTuple):
    """A server, and the release that it runs."""

    name: str
    release: Release
    is_assumed: bool = False
    """True if gossip does not know the server, so that `release` is remembered, or the oldest possible."""

    @property
    def remedy(self) -> str:
        """What an operator can do if this server lacks a capability."""
        if self.is_assumed:
            return f"start {self.name}, which gossip does not know, or remove it from Raft"
        if self.release.is_outdated:
            return f"upgrade the server {self.name} to {BASELINE_VERSION} first"
        if self.release.has(Capability.OWN_KINDS):
            return f"upgrade the server {self.name}"
        return f"replace the server {self.name} with proconsul"


class ServerSet(NamedTuple):
    """Servers of one datacenter. The set has a capability only if each of them has it."""

    datacenter: str
    replicas: Sequence[ServerRelease]

    @property
    def capabilities(self) -> Capability:
        """The capabilities that all servers have."""
        return reduce(
            and_, (server.release.capabilities for server in self.replicas), ~Capability.NONE
        )

    def has(self, needed: Capability) -> bool:
        """Returns True if all servers have these capabilities."""
        return self.lacking(needed) is None

    def read_guards(self) -> bool:
        """Returns True if all servers are ours. A guarded entry would stop Consul."""
        return self.has(Capability.OWN_KINDS)

    def need_current_rules(self) -> bool:
        """Returns True if all servers have the rule set of Consul 1.16, and one has no other."""
        return self.has(Capability.VIRTUAL_IPS) and not self.has(Capability.LEGACY_RULES)

    def lacking(self, needed: Capability) -> ServerRelease | None:
        """Returns a server that lacks one of these capabilities, or None."""
        return next((server for server in self.replicas if not server.release.has(needed)), None)

    def refusal(self, needed: Capability, consequence: str) -> Refusal | None:
        """Returns the error if a server lacks a capability, or None.

        `consequence` says what that server would do, such as "cannot store Service.Ports".
        """
        if (server := self.lacking(needed)) is None:
            return None
        return Refusal(
            f"{self.datacenter} {'may have' if server.is_assumed else 'has'} a server of "
            f"{server.release.label}, which {consequence}: {server.remedy}"
        )

    def unstorable(self, requirements: Iterable[Requirement]) -> Refusal | None:
        """Returns the error for the first requirement that a server does not meet, or None."""
        errors = (self.refusal(needs, f"cannot store {subject}") for subject, needs in requirements)
        return next(filter(None, errors), None)
