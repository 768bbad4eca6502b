"""Says why a datacenter, its gateways or its servers do not answer, from what the probes found.

Most failures behind a gateway look alike, and the firewall may let only gateways through. The evidence is
therefore what our gateway does for our own datacenter, the banners of both gateways, and the checks that the
other datacenter has published. A direct probe of its gateways counts only if it is answered.
"""

from collections.abc import Sequence
from copy import replace
from dataclasses import dataclass

from proconsul.domain.diagnosis.catalog import CAUSES
from proconsul.domain.diagnosis.causes import handshakes, routes
from proconsul.domain.diagnosis.findings import Component
from proconsul.domain.diagnosis.route_cause import RouteCause, Side
from proconsul.domain.federation.gateway_banner import Banner
from proconsul.domain.federation.remedies import (
    OLD_SNAPSHOT,
    UNHEARD,
    WAN_ADDRESS,
    Action,
    Machines,
    Remedy,
    Step,
    allow_tcp,
    investigate,
    look_there,
    provided,
    readmit,
    restart_agent,
)
from proconsul.domain.federation.states import exposed
from proconsul.federation.status.failures import Failure, SuspectedFault, is_silent
from proconsul.federation.status.faults import GatewayGroup, reissue, renew
from proconsul.federation.status.probe import ProbeOutcome
from proconsul.federation.transport.locator import Gateway, GatewaySource
from proconsul.mesh.proxycfg.address_rules import FEDERATION_SOURCES
from proconsul.rpc.dialer import DialStage
from proconsul.util.quoting import quoted_name

_CERTIFICATE = {
    cause
    for cause in CAUSES
    if isinstance(cause, RouteCause) and cause.component is Component.CERTIFICATE
}
_OUR_CERTIFICATE = {cause for cause in _CERTIFICATE if cause.side is Side.SOURCE}
_THEIR_CERTIFICATE = _CERTIFICATE - _OUR_CERTIFICATE
_OUTSIDE_VALIDITY = {handshakes.EXPIRED, handshakes.NOT_YET_VALID}
_LOCAL_GATEWAY = {routes.GATEWAY_SILENT, routes.GATEWAY_ROUTES_NOTHING}
_SUSPICIONS = {
    SuspectedFault.WAN_ADDRESS: "the WAN address is wrong",
    SuspectedFault.FIREWALL: "a firewall is closed",
    SuspectedFault.GATEWAY_DOWN: "that gateway is down or hangs",
    SuspectedFault.SERVERS_DOWN: "the servers behind it are down",
}


def own_gateway(gateway: Gateway, outcome: ProbeOutcome, ours: GatewayGroup) -> Failure | None:
    """Diagnoses a gateway of our datacenter by its probe towards our own servers."""
    rows = [row for row in ours.rows if row.best_address(wan=False) == gateway.address]
    group = replace(ours, rows=rows)
    failure = outcome.failure
    if group.has_lost_agents and (failure is None or outcome.banner):
        return group.lost_agent()
    if announced := group.announced(outcome.banner):
        return replace(announced, gateway=str(gateway))
    if failure is None:
        return None
    if failure.cause is routes.GATEWAY_REFUSED:
        hint = "correct -address, or read its log and its agent's: it may wait for a valid token"
        return replace(failure, remedy=group.restart() + provided("it runs", investigate(hint)))
    if ours.is_managed and failure.cause in _CERTIFICATE:
        return replace(failure, remedy=investigate("see the server with that certificate"))
    if not is_silent(failure):
        return failure
    if failure.timed_out and not outcome.banner:
        return replace(
            failure,
            cause=routes.GATEWAY_SILENT,
            reason=f"the local gateway {gateway} accepts connections, but answers none ({failure.reason}): "
            "its Envoy hangs or is overloaded",
            remedy=group.restart(),
        )
    remedy = routes.GATEWAY_ROUTES_NOTHING.remedy_for(
        datacenter=ours.datacenter, gateway=gateway.address[0]
    )
    if not outcome.banner:
        check = investigate("check the gateway's agent and token")
        remedy += provided("that is open", check + group.restart())
    return replace(
        failure,
        hop=DialStage.SNI,
        cause=routes.GATEWAY_ROUTES_NOTHING,
        reason=f"the local gateway {gateway} does not reach the servers of its own datacenter "
        f"({failure.reason})",
        remedy=remedy,
    )


def with_holders_remedy(gateway: ProbeOutcome, servers: Sequence[ProbeOutcome]) -> ProbeOutcome:
    """If the probe through our own gateway has met a bad certificate, adds the remedy for its holder.

    That probe does not know which server has answered, but it may be the one that the report explains.
    """
    failure = gateway.failure
    if failure is None or failure.cause not in _CERTIFICATE:
        return gateway
    for server in servers:
        if server.failure and server.failure.cause is failure.cause:
            return replace(gateway, failure=replace(failure, remedy=server.failure.remedy))
    return gateway


def registered_fault(group: GatewayGroup) -> Failure | None:
    """Returns the fault of a datacenter's gateways that their registrations alone show."""
    if group.rows and not exposed(group.rows):
        return group.announced(Banner.SERVERS_NOT_EXPOSED)
    return None


def delayed_by(unreached: Failure | None, failure: Failure | None) -> Failure | None:
    """Attributes a timeout beyond our gateway to an `unreached` gateway, which Envoy may have tried first."""
    if not (unreached and failure and failure.timed_out) or failure.cause in _LOCAL_GATEWAY:
        return failure
    reason = f"a probe timed out, probably because {unreached.reason}"
    return replace(unreached, reason=reason)


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """Diagnoses the probes that the server `node` in the datacenter `here` has sent to `theirs`."""

    node: str
    here: str
    theirs: GatewayGroup
    servers: Sequence[str]
    has_banners: bool
    """False if their gateways may be Consul's, so that the lack of a banner proves nothing."""
    direct: Sequence[tuple[Gateway, ProbeOutcome]]
    """The probes that went from this server straight to their gateways."""
    is_primary: bool
    """True if `theirs` are the primary's gateways."""
    is_promoted: bool = False
    """True if `here` is the primary by a promotion, which the other datacenter may not know."""
    relayed: Failure | None = None
    """If there is no direct link: the explanation in case nothing comes back through the relays."""
    next_hops: tuple[str, ...] = ()
    has_retired_root: bool = False
    leads_to_primary: bool = False
    """True if it is a relay, and we have no direct link to the primary."""

    def gateway(self, gateway: Gateway, outcome: ProbeOutcome) -> Failure | None:
        """Diagnoses the route through one of their gateways, or through one of ours that works locally."""
        failure = outcome.failure
        name = self.theirs.datacenter
        if failure is None:
            return None
        if self.theirs.is_managed and failure.cause in _OUR_CERTIFICATE:
            remedy = renew(self.here, self.node) + self._rebuild(failure)
            if failure.cause is handshakes.OUR_AUTHORITY_UNKNOWN:
                remedy += self._readmit()  # Old disks may have rotated on their own.
            return replace(failure, remedy=remedy)
        if self.theirs.is_managed and failure.cause in _THEIR_CERTIFICATE:
            remedy = look_there(name) + self._rebuild(failure)
            if failure.cause is handshakes.UNKNOWN_AUTHORITY:  # they may not even know of us
                remedy += provided(OLD_SNAPSHOT, (Step(Action.RESTORE_ANEW, name),))
                remedy += self._readmit()
            return replace(failure, remedy=remedy)
        if self.theirs.is_managed and failure.cause is routes.RPC:
            # A server closes the connection of an unlisted key after the handshake.
            return replace(failure, remedy=failure.remedy + self._rebuild(failure))
        if gateway.source is not GatewaySource.CATALOG and failure.hop is DialStage.DIAL:
            return replace(failure, remedy=self._first_contact(gateway))
        if not is_silent(failure):
            return failure
        # Without a route, a handshake may also end in a timeout, but the failure belongs to routing by SNI
        failure = replace(failure, hop=DialStage.SNI)
        if outcome.is_refused:
            return self._refused(failure, gateway)
        if stated := self.theirs.announced(outcome.banner) or registered_fault(self.theirs):
            return stated
        if outcome.banner:
            return self._no_servers(failure)
        if self.relayed:
            return replace(self.relayed, gateway=failure.gateway)
        if gateway.source is not GatewaySource.CATALOG:
            if self.has_banners or not self.servers:
                return replace(failure, remedy=self._first_contact(gateway))
            return self._no_servers(failure)
        if not self.direct:
            return replace(
                failure,
                cause=routes.GATEWAY_LACKS_ROUTE,
                reason=f"the local gateway {gateway} works, but no gateway of {name} is known here",
                remedy=self.theirs.restart() + provided("it runs", look_there(name)),
            )
        return self._between_gateways(failure, gateway)

    def _refused(self, failure: Failure, gateway: Gateway) -> Failure:
        setting = f"list its network in {FEDERATION_SOURCES} in the gateway's proxy configuration"
        registration = "start and upgrade all servers, so that the leader registers the address"
        return replace(
            failure,
            cause=routes.GATEWAY_LACKS_ROUTE,
            reason=f"the local gateway {gateway} refuses to lead {self.node} to other datacenters, because"
            " it does not know the address from which that server connects",
            remedy=provided("it connects through NAT", investigate(setting))
            + provided("this datacenter has no leader, or Consul leads", investigate(registration))
            + provided("neither applies", investigate("read the log of the local gateway's agent")),
        )

    def _rebuild(self, failure: Failure) -> Remedy:
        """`setup -from-snapshot` notices a retired signer only while another datacenter answers."""
        if failure.cause in (
            handshakes.EXPIRED,
            handshakes.OUR_CERTIFICATE_EXPIRED,
            handshakes.MISSING_NAME,
        ):
            return ()
        return provided(UNHEARD, (Step(Action.RESTORE, self.here),))

    def _readmit(self) -> Remedy:
        """Servers under a retired root may look silent, because their own gateways refuse them too."""
        if not self.has_retired_root:
            return ()
        return readmit(self.theirs.datacenter, self.here if self.is_primary else "")

    def _first_contact(self, gateway: Gateway) -> Remedy:
        name = self.theirs.datacenter
        opening = allow_tcp(name, f"the servers of {self.here}", quoted_name(str(gateway)))
        return (
            *look_there(name),
            self._new_address(str(gateway)),
            *provided("a firewall is closed", opening),
        )

    def _new_address(self, old: str) -> Step:
        """If the gateways of both sides have moved, only an operator can bring the news."""
        condition = f"the primary's gateway is not at {old} any more"
        if self.relayed or self.leads_to_primary:
            relays = " or ".join(self.next_hops) if self.relayed else self.theirs.datacenter
            condition = f"the gateway of the relay {relays}, which leads to the primary, has moved from {old}"
        return Step(
            Action.SET_PRIMARY_GATEWAYS,
            self.here,
            (),
            (WAN_ADDRESS,),
            Machines.EVERY_SERVER,
            condition,
        )

    def _no_servers(self, failure: Failure) -> Failure:
        name = self.theirs.datacenter
        return replace(
            failure,
            cause=routes.REMOTE_SERVERS_UNREACHABLE,
            reason=f"{self.theirs.name} listens, but no server answers through it ({failure.reason})",
            remedy=provided("the servers are down or hang", restart_agent(name, self.servers))
            + provided("they run, but their gateway cannot reach them", look_there(name)),
        )

    def _between_gateways(self, failure: Failure, gateway: Gateway) -> Failure:
        """Our gateway works, and nothing has come back from theirs."""
        theirs = self.theirs
        works = f"the local gateway {gateway} works"
        if reached := next((str(g) for g, outcome in self.direct if outcome.is_ok), ""):
            return replace(
                failure,
                cause=routes.GATEWAY_LACKS_ROUTE,
                reason=f"{works}, and {theirs.name} answers this server at {reached}, but not the local "
                "gateway: a firewall is closed between them, or the local gateway's routes are old",
                remedy=theirs.remedies([SuspectedFault.FIREWALL], self.here)
                + provided("it is open", investigate("read the log of the local gateway's agent")),
                suspects=(SuspectedFault.FIREWALL, SuspectedFault.OLD_ROUTES),
            )
        failures = [outcome.failure for _, outcome in self.direct if outcome.failure]
        if not self.has_banners and (accepted := next(filter(is_silent, failures), None)):
            return self._no_servers(replace(failure, reason=accepted.reason))
        addresses = " and ".join(str(remote) for remote, _ in self.direct)
        reason = f"{works}, but gets no answer from {theirs.name} at {addresses}"
        suspects: tuple[SuspectedFault, ...] = (SuspectedFault.GATEWAY_DOWN,)
        if any(direct.cause is routes.GATEWAY_REFUSED for direct in failures):
            reason += " (connection refused)"
        if all(row.is_critical for row in exposed(theirs.rows)):
            state = "down" if theirs.rows else "not registered any more"
            state = "in maintenance" if theirs.maintenance else state
            reason += f", and {theirs.datacenter} has reported that it is {state}"
            remedy = theirs.bring_back()
        else:
            suspects = (
                SuspectedFault.WAN_ADDRESS,
                SuspectedFault.FIREWALL,
                SuspectedFault.GATEWAY_DOWN,
            )
            suspects += () if self.has_banners else (SuspectedFault.SERVERS_DOWN,)
            reason += ". From here, these look alike: " + "; ".join(
                _SUSPICIONS[s] for s in suspects
            )
            remedy = provided("you cannot tell which", look_there(theirs.datacenter))
            remedy += theirs.remedies(suspects, self.here)
        if self.is_primary or self.leads_to_primary:
            remedy += (self._new_address(addresses),)
        elif (
            self.is_promoted
        ):  # if it takes itself for the primary, its own status has no such step
            condition = "the gateways of both datacenters have new addresses"
            step = replace(self._new_address(""), datacenter=theirs.datacenter, condition=condition)
            remedy += (step,)
        remedy += self._readmit()
        cause = routes.REMOTE_GATEWAY_UNREACHABLE
        return replace(failure, cause=cause, reason=reason, remedy=remedy, suspects=suspects)

    def server(self, node: str, failure: Failure, through: Sequence[ProbeOutcome]) -> Failure:
        """`through` are the diagnosed probes of the gateways on the route, ours first."""
        name = self.theirs.datacenter
        is_self = (name, node) == (self.here, self.node)
        if self.theirs.is_managed and is_self and failure.cause in _OUTSIDE_VALIDITY:
            # With a signer it would have extended its certificate, and an old snapshot has none.
            rebuild = provided(UNHEARD, (Step(Action.RESTORE, name),))
            return replace(failure, remedy=renew(name, node) + rebuild)
        if failure.cause in _CERTIFICATE:
            holder = (self.here, self.node) if failure.cause in _OUR_CERTIFICATE else (name, node)
            if (
                failure.cause is handshakes.UNKNOWN_AUTHORITY
                and self.has_retired_root
                and name != self.here
            ):
                return replace(failure, remedy=renew(*holder) + self._readmit())
            if self.theirs.is_managed:
                return replace(failure, remedy=renew(*holder))
            return replace(failure, remedy=failure.remedy + reissue(*holder))
        if not is_silent(failure) and failure.hop is not DialStage.DIAL:
            return failure
        if not through:
            remedy = routes.SERVER_UNREACHABLE.remedy_for(datacenter=name, node=node)
            return replace(failure, cause=routes.SERVER_UNREACHABLE, remedy=remedy)
        if not any(outcome.is_ok for outcome in through):
            return through[0].failure or failure
        return replace(
            failure,
            hop=DialStage.SNI,
            cause=routes.SERVER_DOWN,
            reason=f"the server {node} does not answer through the gateways, although other "
            f"servers of {name} do",
            remedy=routes.SERVER_DOWN.remedy_for(datacenter=name, node=node),
        )
