"""`connect redirect-traffic` sends the TCP connections of a network namespace through its sidecar."""

from proconsul.cli.command import API_FLAGS, command, connect, err, out
from proconsul.config.goflags import Parsed, int_flag, string_flag, strings_flag
from proconsul.domain.catalog.types import OUTBOUND_PORT
from proconsul.mesh.traffic_redirection import (
    Redirection,
    SidecarPorts,
    install_rules,
    registered_ports,
)
from proconsul.runtime import portable
from proconsul.util.command_errors import UsageError, error_prefix

_REPEATED = "that is not redirected. May be given several times."


@command(
    string_flag("proxy-uid", "(Required) The user that runs the proxy."),
    string_flag("proxy-id", "The service ID of the proxy, whose registration has the ports."),
    string_flag("node-name", "Looks up -proxy-id on this node of the catalog."),
    int_flag("proxy-inbound-port", "The proxy's public port, if -proxy-id is not given."),
    int_flag("proxy-outbound-port", "The port of its outbound listener.", OUTBOUND_PORT),
    string_flag("consul-dns-ip", "Redirects DNS queries to this address."),
    int_flag(
        "consul-dns-port",
        "Redirects only the DNS queries for -consul-dns-ip (or 127.0.0.1), and to this port.",
    ),
    strings_flag("exclude-inbound-port", f"An inbound port {_REPEATED}"),
    strings_flag("exclude-outbound-port", f"An outbound port {_REPEATED}"),
    strings_flag("exclude-outbound-cidr", f"An outbound IPv4 or IPv6 network {_REPEATED}"),
    strings_flag("exclude-uid", f"A further user {_REPEATED}"),
    string_flag("netns", "The path of the network namespace, such as /var/run/netns/web."),
    *API_FLAGS,
)
def run(flags: Parsed) -> None:
    """Installs iptables rules that send all TCP connections over IPv4, inbound and
    outbound, through a sidecar in transparent mode. TCP connections over IPv6 are
    refused. Exclude the ports and users that must bypass the sidecar, such as those of
    SSH and of the agent. Exclusions apply to IPv6, too.

    $ proconsul connect redirect-traffic -proxy-uid 1234 -proxy-id web-sidecar-proxy
    """
    portable.require_linux("Redirecting traffic")
    if not flags["proxy-uid"]:
        raise UsageError("-proxy-uid is required")
    ports = SidecarPorts(flags["proxy-inbound-port"], flags["proxy-outbound-port"] or OUTBOUND_PORT)
    if flags["proxy-id"]:
        if ports != SidecarPorts(0, OUTBOUND_PORT):
            raise UsageError(
                "-proxy-inbound-port or non-default -proxy-outbound-port cannot be provided together "
                "with -proxy-id: the ports come from the proxy's registration"
            )
        with error_prefix("Failed to fetch the proxy service"):
            ports = registered_ports(connect(flags), flags["proxy-id"], flags["node-name"])
    elif not ports.inbound:
        raise UsageError("either -proxy-id or -proxy-inbound-port are required")
    elif flags["node-name"]:
        raise UsageError("-node-name requires -proxy-id")
    redirection = Redirection(
        ports=ports,
        dns_ip=flags["consul-dns-ip"],
        dns_port=flags["consul-dns-port"],
        excluded_users=(flags["proxy-uid"], *flags["exclude-uid"]),
        excluded_networks=flags["exclude-outbound-cidr"],
        excluded_inbound_ports=flags["exclude-inbound-port"],
        excluded_outbound_ports=flags["exclude-outbound-port"],
    )
    if not install_rules(redirection, flags["netns"]):
        err(
            "==> IPv6 is off, so it has no rules. Before you turn it on, install ip6tables and repeat this."
        )
    out("Successfully applied traffic redirection rules")
