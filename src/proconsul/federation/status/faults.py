"""The faults that a diagnosis can find, each with its explanation and a remedy that can be typed.

A remedy names the machine before the command, and has `<...>` for values that only the operator knows.
Names come from registrations, so commands quote them for the shell. This module decides nothing.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from msgspec import Struct

from proconsul.domain.catalog.types import CRITICAL, MESH_GATEWAY, SERF_CHECK_ID, CheckServiceNode
from proconsul.domain.federation.gateway_banner import Banner
from proconsul.federation.status.causes import Cause, Failure, Suspect
from proconsul.rpc.dialer import DialStage
from proconsul.util.address import host_port

SKEW_S_MAX = 30.0
"""Half of the minute by which the mesh's certificates are backdated (`pki.ca.BACKDATE`)."""
_UNIT_FILE = "/etc/systemd/system/proconsul-gateway.service.d/10-setup.conf"
_TOKEN_FILE = "/etc/proconsul/tokens/gateway"
_RESTART_UNIT = "`systemctl restart proconsul-gateway`"


def restart_agent(nodes: Sequence[str]) -> str:
    """Returns the remedy for agents that are dead or hang."""
    return f"on {' and '.join(nodes) or 'its servers'}, run `systemctl restart proconsul`"


def look_there(datacenter: str) -> str:
    """Returns the remedy for a fault about which only the other datacenter knows more."""
    return f"on a server of {datacenter}, run `proconsul federation status`"


class GatewayGroup(Struct, frozen=True):
    """The registrations of the gateways that a fault concerns. There are none after a deregistration."""

    datacenter: str
    rows: Sequence[CheckServiceNode]
    is_managed: bool = False
    """True if the agents' CA is managed. Such machines have the units and files that `setup` writes."""

    @property
    def name(self) -> str:
        nodes = " or ".join(row.node.node for row in self.rows)
        return f"the gateway of {self.datacenter}" + (f" on {nodes}" if nodes else "")

    @property
    def wan_addresses(self) -> str:
        found = " and ".join(host_port(row.best_address(wan=True)) for row in self.rows)
        return found or "its WAN address"

    @property
    def has_lost_agents(self) -> bool:
        """True if gossip has declared the agents of all these gateways dead."""
        return bool(self.rows) and all(
            any(c.check_id == SERF_CHECK_ID and c.status == CRITICAL for c in row.checks or ())
            for row in self.rows
        )

    def restart(self, *, wan: str = "", new_token: bool = False, exposes: bool = True) -> str:
        """Returns the remedy that restarts these gateways. `exposes=False` adds -expose-servers."""
        nodes = [row.node.node for row in self.rows]
        steps = [restart_agent(nodes)] * self.has_lost_agents
        if self.is_managed and nodes:
            flag = f"-wan-address {wan}" if wan else "" if exposes else "-expose-servers"
            change = (
                f"set `{flag}` in {_UNIT_FILE}, run `systemctl daemon-reload`, and " if flag else ""
            )
            if new_token:
                change = f"write the SecretID to {_TOKEN_FILE}, and "
            return "; ".join([*steps, f"on {' and '.join(nodes)}, {change}run {_RESTART_UNIT}"])
        if self.is_managed:
            return (
                f"on the gateway of {self.datacenter}, run {_RESTART_UNIT}. If there is none yet: run "
                f"`proconsul federation invite {shlex.quote(self.datacenter)} -role gateway`; on a new "
                "machine, run `proconsul setup -join -` with that line"
            )
        flags = " -token-file <file with the SecretID>" if new_token else ""
        command = f"proconsul connect envoy -gateway=mesh -register -expose-servers{flags}"
        for row in self.rows:
            service = row.service
            lan, registered = (host_port(row.best_address(wan=w)) for w in (False, True))
            proxy_id = ("-proxy-id", service.id) if service.id != service.service else ()
            words = shlex.join(("-service", service.service, *proxy_id, "-address", lan))
            steps.append(
                f"on {row.node.node}, restart the gateway as "
                f"`{command} {words} -wan-address {wan or shlex.quote(registered)}` "
                "(under systemd, by its unit proconsul-gateway)"
            )
        return "; ".join(steps) or (
            f"start the gateway of {self.datacenter} as "
            f"`{command} -address <LAN address>:<port> -wan-address <WAN address>:<port>`"
        )

    def remedies(self, suspects: Sequence[Suspect], caller: str) -> str:
        """Returns a sentence for each reason why the gateways of `caller` may not get through."""
        sentences = {
            Suspect.WAN_ADDRESS: f"If the WAN address is wrong: {self.restart(wan='<WAN address>:<port>')}",
            Suspect.FIREWALL: f"If a firewall is closed: allow TCP from the gateways of {caller} "
            f"to {self.wan_addresses}",
            Suspect.GATEWAY_DOWN: f"If the gateway is down or hangs: {self.restart()}",
            Suspect.SERVERS_DOWN: f"If the servers of {self.datacenter} are down: start them",
        }
        return ". ".join(sentences[suspect] for suspect in suspects)

    def lost_agent(self) -> Failure:
        reason = (
            f"{self.name} has lost its agent, so its Envoy gets no updates, and the servers and "
            f"sidecars of {self.datacenter} do not use it"
        )
        remedy = restart_agent([row.node.node for row in self.rows])
        return Failure(
            DialStage.NO_GATEWAY,
            Cause.GATEWAY_AGENT_DOWN,
            reason,
            remedy,
            gateway_of=self.datacenter,
        )

    def announced(self, banner: Banner | None) -> Failure | None:
        """Returns the fault that a gateway states in its banner, if any."""
        if banner in (None, Banner.READY):
            return None
        if banner is Banner.SERVERS_NOT_EXPOSED:
            reason = f"{self.name} was started without -expose-servers"
            return Failure(
                DialStage.SNI,
                Cause.SERVERS_NOT_EXPOSED,
                reason,
                self.restart(exposes=False),
                gateway_of=self.datacenter,
            )
        problem = (
            "lacks service:read or node:read, so it routes only to what it may read"
            if banner is Banner.TOKEN_LACKS_READ
            else "was deleted or lacks service:write, so its routes are not updated any more"
        )
        service = shlex.quote(self.rows[0].service.service if self.rows else MESH_GATEWAY)
        return Failure(
            DialStage.SNI,
            Cause.GATEWAY_TOKEN,
            f"{self.name} runs, but its token {problem}",
            f"on a server of the primary, run `proconsul acl token create -service-identity {service}`; "
            + self.restart(new_token=True),
            gateway_of=self.datacenter,
        )

    def unreached(self, caller: str, gateway: str) -> Failure:
        """These gateways do not answer our `gateway`, while others of their datacenter do."""
        suspects = (Suspect.WAN_ADDRESS, Suspect.FIREWALL, Suspect.GATEWAY_DOWN)
        return Failure(
            DialStage.SNI,
            Cause.REMOTE_GATEWAY_UNREACHABLE,
            f"the local gateway {gateway} gets no answer from {self.name} at {self.wan_addresses}. "
            "Another gateway there answers and takes the calls, but new connections may be late",
            self.remedies(suspects, caller),
            gateway,
            suspects=suspects,
        )

    def no_return_route(self, caller: str) -> Failure:
        """These are our own gateways. They work from inside, but `caller` does not get through."""
        suspects = (Suspect.WAN_ADDRESS, Suspect.FIREWALL)
        return Failure(
            DialStage.SNI,
            Cause.UNREACHABLE_FROM_OUTSIDE,
            f"{self.name} works from inside, but the gateways of {caller} do not reach it at "
            f"{self.wan_addresses}: the WAN address is wrong, or a firewall is closed",
            self.remedies(suspects, caller),
            suspects=suspects,
        )


def gossip_keys_differ(here: str, there: str, primary: str) -> Failure:
    """The primary's key counts as the right one."""
    wrong = there if here == primary else here
    return Failure(
        DialStage.UNKNOWN_DATACENTER,
        Cause.GOSSIP_KEY,
        f"the servers of {here} and {there} connect, but cannot decrypt each other's gossip",
        f"on a server of {primary}, run `proconsul keyring -list -local-only`; on every agent of "
        f"{wrong}, set `encrypt` to that key, delete `serf/*.keyring` in the data directory, and run "
        "`systemctl restart proconsul`",
    )


def clock_skew(ours: str, theirs: str, ahead_s: float) -> Failure | None:
    """Returns a failure if the clock of the node `theirs` is too far ahead of ours, or behind it."""
    if abs(ahead_s) <= SKEW_S_MAX:
        return None
    return Failure(
        DialStage.TLS,
        Cause.CLOCK_SKEW,
        f"the clock of {theirs} is {abs(ahead_s):.0f} s {'ahead of' if ahead_s > 0 else 'behind'} that "
        f"of {ours}. Beyond 60 s, sidecars refuse new certificates as not yet valid",
        f"on {ours} and {theirs}, run `timedatectl set-ntp true`, and likewise on the other machines. "
        "If a server's clock was ahead, restart the agents of the sidecars in its datacenter, which "
        "then get new certificates",
    )


def enrol_again(node: str, datacenter: str) -> str:
    """Returns the remedy for a server whose certificate from the managed CA is not accepted."""
    return (
        f"compare the clocks; on {node}, run `journalctl -u proconsul` to see why its certificate is not "
        "renewed. If that does not help, enrol it again, which keeps its data: on a server of the primary, "
        f"run `proconsul federation invite {shlex.quote(datacenter)} -uses 1`; on {node}, run "
        "`systemctl stop proconsul` (and proconsul-gateway, if it has one) and `proconsul setup -join - "
        "<the options in the first line of /etc/proconsul/agent.hcl>`"
    )


def reissue(node: str, datacenter: str) -> str:
    """Returns the remedy for a server whose certificate is not accepted."""
    flags = shlex.join(("-dc", datacenter, "-node", node))
    return (
        f"With your own CA files: run `proconsul tls cert create -server {flags}` beside them; "
        f"on {node}, install the result as `cert_file` and `key_file`, and run `proconsul reload`"
    )
