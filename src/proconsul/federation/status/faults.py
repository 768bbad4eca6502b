"""The faults that a diagnosis can find, each with its explanation and a remedy that can be typed.

This module decides nothing.
"""

from collections.abc import Iterator, Mapping, Sequence
from copy import replace

from msgspec import Struct

from proconsul.domain.catalog.types import CRITICAL, MESH_GATEWAY, SERF_CHECK_ID, CheckServiceNode
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.causes.maintenance import STOPPING
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.maintenance import maintenance_of
from proconsul.domain.federation.gateway_banner import Banner
from proconsul.domain.federation.remedies import (
    LAN_ADDRESS,
    NO_HELP,
    NO_PORT,
    SECRET_FILE,
    WAN_ADDRESS,
    Action,
    Machines,
    Remedy,
    Step,
    allow_tcp,
    as_argument,
    at_centre,
    enrol_again,
    look_there,
    provided,
    restart_agent,
    run,
    wait,
)
from proconsul.federation.status.failures import Failure, SuspectedFault
from proconsul.rpc.dialer import DialStage
from proconsul.util.address import Address, host_port
from proconsul.util.quoting import quoted_name

SKEW_S_MAX = 30.0
"""Half of the minute by which the mesh's certificates are backdated (`pki.ca.BACKDATE`)."""
ROUTING_BANNERS = None, Banner.READY, Banner.TUNNELS_UNSUPPORTED, Banner.TUNNELS_UNCERTIFIED
"""With these, a gateway states no fault of its ordinary routes."""
_GATEWAY_COMMAND = (
    "proconsul",
    "connect",
    "envoy",
    "-gateway=mesh",
    "-register",
    "-expose-servers",
)


class GatewayGroup(Struct, frozen=True):
    """The registrations of the gateways that a fault concerns. There are none after a deregistration."""

    datacenter: str
    rows: Sequence[CheckServiceNode]
    is_managed: bool = False
    """True if the agents' CA is managed. Such machines have the units and files that `setup` writes."""
    is_outbound_only: bool = False

    @property
    def name(self) -> str:
        nodes = " or ".join(map(quoted_name, self.nodes))
        return f"the gateway of {self.datacenter}" + (f" on {nodes}" if nodes else "")

    @property
    def wan_addresses(self) -> str:
        addresses = (host_port(row.best_address(wan=True)) for row in self.rows)
        found = " and ".join(map(quoted_name, addresses))
        return found or "its WAN address"

    @property
    def has_lost_agents(self) -> bool:
        """True if gossip has declared the agents of all these gateways dead."""
        return bool(self.rows) and all(
            any(c.check_id == SERF_CHECK_ID and c.status == CRITICAL for c in row.checks or ())
            for row in self.rows
        )

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(row.node.node for row in self.rows)

    @property
    def maintenance(self) -> list[Finding]:
        """The findings for the gateways that an operator has drained. A stop of their unit does not count."""
        found = (maintenance_of(row, self.datacenter) for row in self.rows)
        return [finding for finding in found if finding and finding.cause is not STOPPING]

    def bring_back(self) -> Remedy:
        """Returns the remedy for gateways whose checks are all critical."""
        if not (drained := self.maintenance):
            return self.restart()
        return drained[0].remedy + provided(NO_HELP, self.restart())

    def restart(self, *, wan: str = "", new_token: bool = False, exposes: bool = True) -> Remedy:
        """Returns the remedy that restarts these gateways. `exposes=False` adds -expose-servers."""
        step = Step(Action.RESTART_GATEWAY, self.datacenter, self.nodes, (), Machines.THE_GATEWAY)
        first = restart_agent(self.datacenter, self.nodes) if self.has_lost_agents else ()
        if not self.is_managed:
            return (*first, *self._commands(wan, ("-token-file", SECRET_FILE) if new_token else ()))
        if not self.rows:
            argv = ("proconsul", "federation", "invite", self.datacenter, "-role", "gateway")
            add = replace(step, action=Action.ADD_GATEWAY, argv=argv, condition="there is none yet")
            return step, add
        if new_token:
            first += (replace(step, action=Action.SET_GATEWAY_TOKEN),)
        elif wan or not exposes:
            flag = ("-wan-address", wan) if wan else ()
            first += (
                replace(step, action=Action.SET_GATEWAY_FLAG, argv=("proconsul", "setup", *flag)),
            )
        return (*first, step)

    def _commands(self, wan: str, flags: tuple[str, ...]) -> Iterator[Step]:
        step = Step(Action.RUN_GATEWAY, self.datacenter, machines=Machines.THE_GATEWAY)
        command = (*_GATEWAY_COMMAND, *flags)
        if not self.rows:
            yield replace(
                step, argv=(*command, "-address", LAN_ADDRESS, "-wan-address", WAN_ADDRESS)
            )
        for row in self.rows:
            service = row.service
            lan, registered = (host_port(row.best_address(wan=w)) for w in (False, True))
            proxy_id = ("-proxy-id", service.id) if service.id != service.service else ()
            addresses = "-address", lan, "-wan-address", wan or registered
            argv = (*command, "-service", service.service, *proxy_id, *addresses)
            yield replace(step, nodes=(row.node.node,), argv=argv)

    def remedies(self, suspects: Sequence[SuspectedFault], caller: str) -> Remedy:
        """Returns an alternative for each reason why the gateways of `caller` may not get through."""
        name = self.datacenter
        opening = allow_tcp(name, f"the gateways of {caller}", self.wan_addresses)
        alternatives = {
            SuspectedFault.WAN_ADDRESS: ("the WAN address is wrong", self.restart(wan=WAN_ADDRESS)),
            SuspectedFault.FIREWALL: ("a firewall is closed", opening),
            SuspectedFault.GATEWAY_DOWN: ("the gateway is down or hangs", self.restart()),
            SuspectedFault.SERVERS_DOWN: (
                f"the servers of {name} are down",
                restart_agent(name, ()),
            ),
        }
        return tuple(step for suspect in suspects for step in provided(*alternatives[suspect]))

    def lost_agent(self) -> Failure:
        reason = (
            f"{self.name} has lost its agent, so its Envoy gets no updates, and the servers and "
            f"sidecars of {self.datacenter} do not use it"
        )
        remedy = restart_agent(self.datacenter, self.nodes)
        return Failure.at(
            DialStage.NO_GATEWAY,
            routes.GATEWAY_AGENT_DOWN,
            reason,
            remedy,
            gateway_of=self.datacenter,
        )

    def announced(self, banner: Banner | None) -> Failure | None:
        """Returns the fault that a gateway states in its banner, if any."""
        if banner in ROUTING_BANNERS:
            return None
        if banner is Banner.SERVERS_NOT_EXPOSED:
            reason = f"{self.name} was started without -expose-servers"
            return Failure.at(
                DialStage.SNI,
                routes.SERVERS_NOT_EXPOSED,
                reason,
                self.restart(exposes=False),
                gateway_of=self.datacenter,
            )
        problem = (
            "lacks service:read or node:read, so it routes only to what it may read"
            if banner is Banner.TOKEN_LACKS_READ
            else "was deleted or lacks service:write, so its routes are not updated any more"
        )
        service = self.rows[0].service.service if self.rows else MESH_GATEWAY
        remedy = self.restart(new_token=True)
        if not self.is_managed:  # an enrolled machine gets its own token again, which reaches less
            remedy = (
                run("", "acl", "token", "create", "-service-identity", as_argument(service))
                + remedy
            )
        return Failure.at(
            DialStage.SNI,
            routes.GATEWAY_TOKEN,
            f"{self.name} runs, but its token {problem}",
            remedy,
            gateway_of=self.datacenter,
        )

    def unreached(self, caller: str, gateway: str) -> Failure:
        """These gateways do not answer our `gateway`, while others of their datacenter do."""
        suspects = (
            SuspectedFault.WAN_ADDRESS,
            SuspectedFault.FIREWALL,
            SuspectedFault.GATEWAY_DOWN,
        )
        return Failure.at(
            DialStage.SNI,
            routes.REMOTE_GATEWAY_UNREACHABLE,
            f"the local gateway {gateway} gets no answer from {self.name} at {self.wan_addresses}. "
            "Another gateway there answers and takes the calls, but new connections may be late",
            self.remedies(suspects, caller),
            gateway=gateway,
            suspects=suspects,
        )

    def tunnel_obstacle(self, banners: Mapping[Address, Banner | None]) -> Failure | None:
        """Returns why these gateways can have no tunnels, if one of them states it in its banner.

        `banners` are by the address that was dialled. If that is a gateway's own, only this one is named.
        """
        name = self.datacenter
        if Banner.TUNNELS_UNSUPPORTED in banners.values():
            group = self._stating(Banner.TUNNELS_UNSUPPORTED, banners)
            cause = routes.TUNNELS_UNSUPPORTED
            problem = "it has no splicer, which only `proconsul connect envoy` starts"
            first = group.restart()
        elif Banner.TUNNELS_UNCERTIFIED in banners.values():
            group = self._stating(Banner.TUNNELS_UNCERTIFIED, banners)
            cause = routes.TUNNELS_UNCERTIFIED
            problem = "it has no certificate for them"
            first = wait("the gateway requests one automatically")
        else:
            return None
        reason = f"{group.name} needs tunnels for an outbound-only datacenter, but {problem}"
        remedy = first + provided(NO_HELP, cause.remedy_for(datacenter=name))
        return Failure.at(DialStage.SNI, cause, reason, remedy, gateway_of=name)

    def _stating(self, banner: Banner, banners: Mapping[Address, Banner | None]) -> GatewayGroup:
        rows = [row for row in self.rows if banners.get(row.best_address(wan=False)) is banner]
        return replace(self, rows=rows or self.rows)

    def no_tunnel(self, relay: GatewayGroup) -> Failure:
        """These gateways are outbound-only, and those of `relay` do not reach them."""
        name = self.datacenter
        reason = (
            f"{self.name} is outbound-only, and has no working tunnel to {relay.datacenter}"
            f" at {relay.wan_addresses}"
        )
        opening = allow_tcp(relay.datacenter, f"the gateways of {name}", relay.wan_addresses)
        remedy = (
            provided("you cannot tell why", look_there(name))
            + provided("a firewall is closed", opening)
            + provided("the gateway is down or hangs", self.bring_back())
            + provided(NO_HELP, routes.NO_TUNNEL.remedy)
        )
        suspects: tuple[SuspectedFault, ...] = SuspectedFault.FIREWALL, SuspectedFault.GATEWAY_DOWN
        if self.rows and all(row.is_critical for row in self.rows):
            state = "in maintenance" if self.maintenance else "down"
            reason += f", and {name} has reported that it is {state}"
            remedy = self.bring_back() + provided("it runs", look_there(name))
            suspects = (SuspectedFault.GATEWAY_DOWN,)
        return Failure.at(
            DialStage.SNI, routes.NO_TUNNEL, reason, remedy, suspects=suspects, gateway_of=name
        )

    def no_return_route(
        self, caller: str, *, is_hub: bool = False, is_branch: bool = False
    ) -> Failure:
        """These are our own gateways. They work from inside, but `caller` does not get through."""
        suspects = (SuspectedFault.WAN_ADDRESS, SuspectedFault.FIREWALL)
        remedy = self.remedies(suspects, caller)
        if self.is_managed and not is_hub:
            declare = run("", "federation", "site", "-outbound-only", self.datacenter)
            remedy += provided(NO_PORT, at_centre(declare) if is_branch else declare)
        return Failure.at(
            DialStage.SNI,
            routes.UNREACHABLE_FROM_OUTSIDE,
            f"{self.name} works from inside, but the gateways of {caller} do not reach it at "
            f"{self.wan_addresses}: the WAN address is wrong, or a firewall is closed",
            remedy,
            suspects=suspects,
        )


def gossip_keys_differ(here: str, there: str, primary: str) -> Failure:
    """The primary's key counts as the right one."""
    wrong = there if here == primary else here
    return Failure.at(
        DialStage.UNKNOWN_DATACENTER,
        routes.GOSSIP_KEY,
        f"the servers of {here} and {there} connect, but cannot decrypt each other's gossip",
        routes.GOSSIP_KEY.remedy_for(datacenter=wrong, primary=primary),
    )


def clock_skew(ours: tuple[str, str], theirs: tuple[str, str], ahead_s: float) -> Failure | None:
    """Returns a failure if their clock is too far from ours. Both are given as (datacenter, node)."""
    if abs(ahead_s) <= SKEW_S_MAX:
        return None
    return Failure.at(
        DialStage.TLS,
        routes.CLOCK_SKEW,
        f"the clock of {theirs[1]} is {abs(ahead_s):.0f} s {'ahead of' if ahead_s > 0 else 'behind'} "
        f"that of {ours[1]}. Beyond 60 s, sidecars refuse new certificates as not yet valid",
        tuple(Step(Action.SET_CLOCK, datacenter, (node,)) for datacenter, node in (ours, theirs)),
    )


def renew(datacenter: str, node: str) -> Remedy:
    """Returns the remedy for a server whose certificate from the managed CA is not accepted."""
    return (
        Step(Action.SET_CLOCK, datacenter, (node,)),
        *wait("certificates are renewed automatically"),
        *provided(NO_HELP, enrol_again(datacenter, node)),
    )


def reissue(datacenter: str, node: str) -> Remedy:
    """Returns the remedy for a server whose certificate from the operator's CA is not accepted."""
    argv = ("proconsul", "tls", "cert", "create", "-server", "-dc", datacenter, "-node", node)
    return (Step(Action.INSTALL_CERTIFICATE, datacenter, (node,), argv),)
