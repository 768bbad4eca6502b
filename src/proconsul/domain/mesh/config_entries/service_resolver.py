"""The config entry `service-resolver` (`agent/structs/config_entry_discoverychain.go`)."""

import re
from collections.abc import Iterator
from typing import Annotated, override

from msgspec import UNSET

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct
from proconsul.domain.codec.json_view import DurationString, LaterDuration
from proconsul.domain.fields import Later, Tag
from proconsul.domain.filters.filter import FilterError
from proconsul.domain.mesh.config_entries.entry import WILDCARD, ConfigEntry
from proconsul.domain.mesh.config_entries.load_balancer import LoadBalancer
from proconsul.util.goduration import format_duration_ns
from proconsul.util.goquote import go_quote as quote
from proconsul.util.refusal import Refusal
lazy from proconsul.domain.filters.grammar import parse

SERVICE_RESOLVER = "service-resolver"
_SUBSET = re.compile(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?")
_SUBSET_LENGTH_MAX = 63


class ServiceResolverSubset(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY

    filter: str = ""
    only_passing: bool = False


class ServiceResolverRedirect(GoStruct, frozen=True, gc=False):
    """The target of a redirect or a failover. Empty fields stay as they were requested."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    datacenter: str = ""
    peer: Later[str] = UNSET


class ServiceResolverFailover(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY

    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    datacenters: list[str] | None = None
    targets: Later[list[ServiceResolverRedirect]] = UNSET

    def alternatives(self) -> list[ServiceResolverRedirect]:
        """Returns the targets in order, in whichever form they were given."""
        if self.targets and not self.datacenters:
            return self.targets
        return [
            ServiceResolverRedirect(self.service, self.service_subset, self.namespace, datacenter)
            for datacenter in self.datacenters or ("",)
        ]


class ServiceResolverConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`service-resolver`: selects the instances for a name, and the alternatives if there are none."""

    KIND = SERVICE_RESOLVER
    NEEDS = Capability.NONE

    default_subset: str = ""
    subsets: dict[str, ServiceResolverSubset] | None = None
    redirect: ServiceResolverRedirect | None = None
    failover: dict[str, ServiceResolverFailover] | None = None
    connect_timeout_ns: Annotated[DurationString, Tag.JSON_FIRST] = 0
    request_timeout_ns: LaterDuration = UNSET
    load_balancer: Later[LoadBalancer] = UNSET

    @override
    def problems(self) -> Iterator[str]:
        if not self.name:
            yield "Name is required"
        yield from super().problems()
        subsets = self.subsets or {}
        for name in sorted(subsets):
            if not name:
                yield "Subset defined with empty name"
            if (reason := _subset_problem(name)) is not None:
                yield f"Subset {quote(name)} is invalid: {reason}"
            if subsets[name].filter and (reason := _filter_problem(subsets[name].filter)):
                yield f"Filter for subset {quote(name)} is not a valid expression: {reason}"
        if self.default_subset and self.default_subset not in subsets:
            yield f"DefaultSubset {quote(self.default_subset)} is not a valid subset"
        if self.redirect is not None:
            yield from _redirect_problems(self, self.redirect)
        failovers = self.failover or {}
        for subset in sorted(failovers):
            yield from _failover_problems(self, subset, failovers[subset])
        if self.connect_timeout_ns < 0:
            yield f"Bad ConnectTimeout '{format_duration_ns(self.connect_timeout_ns)}', must be >= 0"
        if self.load_balancer:
            yield from self.load_balancer.problems()

    @override
    def related_services(self) -> set[str]:
        """As in Consul, this includes the service of a redirect to a peer, but not that of a failover."""
        local = (to for to in self._targets() if to is self.redirect or not getattr(to, "peer", ""))
        return {target.service for target in local} - {"", self.name}

    @override
    def named_datacenters(self) -> Iterator[str]:
        return (value for field, value in self.linked_names() if field.startswith("Datacenter"))

    @override
    def linked_names(self) -> Iterator[tuple[str, str]]:
        for target in self._targets():
            yield "Service", target.service
            yield "Namespace", target.namespace
            yield "Peer", getattr(target, "peer", "") or ""
        yield "Datacenter", self.redirect.datacenter if self.redirect else ""
        for failover in (self.failover or {}).values():
            yield from (("Datacenters", name) for name in failover.datacenters or ())
            yield from (("Datacenter", target.datacenter) for target in failover.targets or ())

    def _targets(self) -> list[ServiceResolverFailover | ServiceResolverRedirect]:
        failovers = (self.failover or {}).values()
        listed = (target for failover in failovers for target in failover.targets or ())
        return [*failovers, *listed, *([self.redirect] if self.redirect else [])]


def _redirect_problems(
    entry: ServiceResolverConfigEntry, to: ServiceResolverRedirect
) -> Iterator[str]:
    if entry.failover:
        yield "Redirect and Failover cannot both be set"
    if not (to.service or to.service_subset or to.namespace or to.datacenter or to.peer):
        yield "Redirect is empty"
    if to.peer and (to.service_subset or to.datacenter):
        other = "ServiceSubset" if to.service_subset else "Datacenter"
        yield f"Redirect.Peer cannot be set with Redirect.{other}"
    if not to.service:
        if to.service_subset:
            yield "Redirect.ServiceSubset defined without Redirect.Service"
        if to.namespace:
            yield "Redirect.Namespace defined without Redirect.Service"
        if to.peer:
            yield "Redirect.Peer defined without Redirect.Service"
    elif to.service == entry.name:
        subset = to.service_subset
        if subset and subset not in (entry.subsets or {}):
            yield (
                f"Redirect.ServiceSubset {quote(subset)} is not a valid subset "
                f"of {quote(to.service)}"
            )


def _failover_problems(
    entry: ServiceResolverConfigEntry, subset: str, to: ServiceResolverFailover
) -> Iterator[str]:
    subsets = entry.subsets or {}
    bad = f"Bad Failover[{quote(subset)}]"
    if subset != WILDCARD and subset not in subsets:
        yield f"{bad}: not a valid subset"
    if not (to.service or to.service_subset or to.namespace or to.datacenters or to.targets):
        yield f"{bad} one of Service, ServiceSubset, Namespace, or Datacenters is required"
    if to.service_subset and to.service in ("", entry.name) and to.service_subset not in subsets:
        yield (
            f"{bad}.ServiceSubset {quote(to.service_subset)} is not a valid subset "
            f"of {quote(to.service)}"
        )
    if not all(to.datacenters or ()):
        yield f"{bad}.Datacenters: found empty datacenter"
    for name, value in (
        ("Datacenters", to.datacenters),
        ("ServiceSubset", to.service_subset),
        ("Service", to.service),
    ):
        if value and to.targets:
            yield f"{bad}: Targets cannot be set with {name}"
    for at, target in enumerate(to.targets or ()):
        wanted = target.service_subset
        if target.peer and (wanted or target.datacenter):
            other = "ServiceSubset" if wanted else "Datacenter"
            yield f"{bad}.Targets[{at}]: Peer cannot be set with {other}"
        if wanted and target.service in ("", entry.name) and wanted not in subsets:
            yield (
                f"{bad}.Targets[{at}]: ServiceSubset {quote(wanted)} is not a valid subset "
                f"of {quote(entry.name)}"
            )


def _subset_problem(name: str) -> Refusal | None:
    """Returns what is wrong with a subset's name, which must be a DNS label because it is part of an SNI."""
    if not name or len(name.encode("utf-8", "surrogateescape")) > _SUBSET_LENGTH_MAX:
        return Refusal("must be non-empty and 63 characters or fewer")
    if _SUBSET.fullmatch(name) is None:
        return Refusal(
            "must be 63 characters or fewer, begin or end with lower case alphanumeric "
            "characters, and contain lower case alphanumeric characters or '-' in between"
        )
    return None


def _filter_problem(expression: str) -> Refusal | None:
    """As in Consul, only the syntax is checked, and not the selectors."""
    try:
        parse(expression)
    except FilterError as error:
        return Refusal(str(error))
    return None
