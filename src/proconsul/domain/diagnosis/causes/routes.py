"""Routes between servers.

Servers find these by probing each datacenter, gateway and server. A fault of one gateway or server is a
warning while calls get around it, and critical otherwise.
"""

from proconsul.domain.diagnosis.causes import certificates, enrolment, handshakes, storage
from proconsul.domain.diagnosis.findings import (
    DATACENTER,
    NODE,
    Component,
    Severity,
    declared_in,
)
from proconsul.domain.diagnosis.route_cause import ProbeReach, RouteCause, Side
from proconsul.domain.federation.remedies import (
    NO_HELP,
    Action,
    Machines,
    Step,
    allow_tcp,
    investigate,
    look_there,
    provided,
    restart_agent,
    run,
    wait,
)

TOKEN_RULES = (
    '`acl = "write"`, `operator = "write"` and '
    '`service_prefix "" { policy = "read", intentions = "read" }`'
)
"""The permissions that the replication token needs in the primary."""
ASK_BOTH_ENDS = investigate("run `proconsul federation status` on a server at both ends")
_REPAIR_HOP = investigate("repair the link or the gateway that the report names")
_SET_PROXY = investigate(
    "write http://USER:PASSWORD@HOST:PORT into a private file, and give `-http-proxy @FILE` to"
    " `proconsul setup` on each server and gateway of the site"
)

GOSSIP_KEY = RouteCause(
    "gossip-key",
    Component.GOSSIP_KEY,
    Severity.CRITICAL,
    "The servers connect, but their gossip keys differ.",
    (
        *run("{primary}", "keyring", "-list", "-local-only"),
        Step(Action.SET_GOSSIP_KEY, DATACENTER, machines=Machines.EVERY_AGENT),
    ),
    side=Side.BOTH,
    part="gossip",
)
CLOCK_SKEW = RouteCause(
    "clock-skew",
    Component.CLOCK,
    Severity.CRITICAL,
    "Two clocks are more than 30 s apart, and beyond 60 s new certificates of the mesh are refused.",
    (Step(Action.SET_CLOCK, DATACENTER, (NODE,)),),
    side=Side.BOTH,
    part="clock",
    branch_may_report=True,
)
UNKNOWN_DATACENTER = RouteCause(
    "unknown-datacenter",
    Component.DATACENTER,
    Severity.CRITICAL,
    "No server of the datacenter is in the WAN pool.",
    look_there(DATACENTER),
)
SERVER_UNREACHABLE = RouteCause(
    "server-unreachable",
    Component.SERVERS,
    Severity.WARNING,
    "A server does not respond to a direct connection.",
    restart_agent(DATACENTER, [NODE])
    + provided("it is running", investigate("check that its RPC port is open")),
    reach=ProbeReach.SERVER,
    part="server",
    branch_may_report=True,
)
SERVER_DOWN = RouteCause(
    "server-down",
    Component.SERVERS,
    Severity.WARNING,
    "A server does not respond, although others of its datacenter do.",
    restart_agent(DATACENTER, [NODE])
    + provided(
        "it is running",
        investigate(
            "check that its RPC port is open for the gateways of {datacenter}, and that it is"
            " in the catalog there"
        ),
    ),
    follows_from=(SERVER_UNREACHABLE,),
    same_node=True,
    reach=ProbeReach.SERVER,
    part="server",
)
NO_LEADER = RouteCause(
    "no-leader",
    Component.SERVERS,
    Severity.CRITICAL,
    "The datacenter has no leader, so writes fail.",
    investigate(
        "the datacenter has no leader: start its servers. On one that runs, `proconsul"
        " operator raft recover -dry-run` shows which are missing"
    )
    + provided("another one has a leader", investigate("ask that one")),
    follows_from=(storage.SERVER_AWAITED, storage.NOT_JOINED, SERVER_UNREACHABLE, SERVER_DOWN),
    reach=ProbeReach.RESPONSE,
    branch_may_report=True,
)
NO_GATEWAY = RouteCause(
    "no-gateway",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The datacenter never had a gateway, or its gateway responds but has a critical check.",
    investigate("start a mesh gateway with -expose-servers, or correct its check"),
    side=Side.SOURCE,
    reach=ProbeReach.FIRST_GATEWAY,
    part="gateway",
)
UNRESOLVED = RouteCause(
    "name-not-resolved",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The gateway's address is a name that DNS does not resolve.",
    investigate("correct the gateway's address, its record in DNS, or the resolver of this server"),
    side=Side.DIALED,
    part="DNS",
)
GATEWAY_REFUSED = RouteCause(
    "gateway-refused",
    Component.GATEWAY,
    Severity.CRITICAL,
    "Nothing listens at the gateway's address.",
    investigate(
        "nothing listens there: start the gateway (its Envoy), or correct its registered"
        " address and port"
    ),
    side=Side.DIALED,
    reach=ProbeReach.FIRST_GATEWAY,
    part="gateway",
)
GATEWAY_SILENT = RouteCause(
    "gateway-silent",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The gateway accepts no connections, or never responds on them.",
    investigate(
        "check that the host is up, and that no firewall or missing route drops the packets"
    ),
    side=Side.DIALED,
    reach=ProbeReach.FIRST_GATEWAY,
    part="gateway",
)
GATEWAY_ROUTES_NOTHING = RouteCause(
    "gateway-routes-nothing",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The gateway does not even reach the servers of its own datacenter.",
    allow_tcp(DATACENTER, "{gateway}", "the RPC port of the servers of {datacenter}"),
    side=Side.SOURCE,
    reach=ProbeReach.FIRST_GATEWAY,
    part="gateway",
)
GATEWAY_AGENT_DOWN = RouteCause(
    "gateway-agent-down",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The agent on the gateway's machine is dead, so its own datacenter does not use the gateway.",
    restart_agent(DATACENTER, [NODE]),
    reach=ProbeReach.FIRST_GATEWAY,
    part="gateway",
)
GATEWAY_TOKEN = RouteCause(
    "gateway-token",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The gateway's token was deleted, or may not read all services and nodes.",
    investigate("restart the gateway with a token that has its service identity"),
    part="gateway",
)
SERVERS_NOT_EXPOSED = RouteCause(
    "servers-not-exposed",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The gateway runs without `-expose-servers`.",
    investigate("restart the gateway with that flag"),
    part="gateway",
)
GATEWAY_LACKS_ROUTE = RouteCause(
    "gateway-lacks-route",
    Component.GATEWAY,
    Severity.CRITICAL,
    "Our gateway knows no gateway of the other datacenter, cannot reach one that responds to"
    " this server, or refuses this server's address.",
    investigate("open the firewall between the gateways, or repair replication")
    + provided("it refuses the server", investigate("set `federation_source_cidrs`")),
)
REMOTE_GATEWAY_UNREACHABLE = RouteCause(
    "remote-gateway-unreachable",
    Component.GATEWAY,
    Severity.CRITICAL,
    "Our gateway works, but those of the other datacenter do not respond.",
    investigate("start them, correct their WAN address, or open the firewall"),
    follows_from=(enrolment.REFUSED,),
    part="gateway",
)
RELAY_MOVED = RouteCause(
    "relay-moved",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The only relay has a new address, and an outbound-only site knows only the former one.",
    investigate(
        "on every server of {sites}, put `primary_gateways = {addresses}` into local.hcl, and run"
        " `systemctl reload proconsul`"
    )
    + provided(
        "you can get {former} back",
        investigate("give it to a gateway of {relay} instead, and the sites return by themselves"),
    ),
    side=Side.SOURCE,
    part="address",
)
BRANCH_ROOT_EXPIRED = RouteCause(
    "branch-root-expired",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "A branch's own root for the mesh has expired, so its services and its tunnels are refused.",
    certificates.BRANCH_ROOT_EXPIRES.remedy
    + provided("that date has not passed", (Step(Action.SET_CLOCK, DATACENTER),)),
    part="certificate",
    is_upkeep=True,
    branch_may_report=True,
)
NO_TUNNEL = RouteCause(
    "no-tunnel",
    Component.GATEWAY,
    Severity.CRITICAL,
    "An outbound-only datacenter has no working tunnel to a relay, so it cannot be called.",
    investigate(
        "let firewalls pass TLS server names that end in `.proconsul-tunnel`,"
        " start the gateways at both ends by `proconsul connect envoy`,"
        " and read the logs of their Envoys and agents"
    ),
    follows_from=(enrolment.REFUSED,),
    part="tunnel",
    title="{} has no tunnel",
)
SITE_SILENT = RouteCause(
    "site-silent",
    Component.GATEWAY,
    Severity.CRITICAL,
    "A site neither responds nor calls. Most likely it has no power, or no connection to the internet.",
    investigate(
        "ask somebody at {datacenter} to check the power and the network of {machines}. The site"
        " then reconnects by itself"
    ),
    follows_from=(enrolment.REFUSED,),
    title="{} is silent",
)
TUNNELS_UNSUPPORTED = RouteCause(
    "tunnels-unsupported",
    Component.GATEWAY,
    Severity.CRITICAL,
    "A gateway needs tunnels, but has no splicer. Its other routes work.",
    investigate(
        "start it by `proconsul connect envoy`, with Envoy 1.40 or later,"
        " and without -bootstrap or a bootstrap template"
    ),
    part="tunnel",
)
TUNNELS_UNCERTIFIED = RouteCause(
    "tunnels-uncertified",
    Component.GATEWAY,
    Severity.CRITICAL,
    "A gateway needs tunnels, but has no certificate for them. Its other routes work.",
    investigate('give its token `mesh = "write"`, and check that the CA of {datacenter} signs'),
    part="tunnel",
)
PROXY_UNREACHABLE = RouteCause(
    "proxy-unreachable",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The HTTP proxy through which this site reaches the others does not respond.",
    investigate("ask its administrator whether the proxy runs, and admits this machine")
    + provided("its address has changed", _SET_PROXY),
    side=Side.SOURCE,
    reach=ProbeReach.FIRST_GATEWAY,
    part="proxy",
)
PROXY_WANTS_PASSWORD = RouteCause(
    "proxy-wants-password",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The site's HTTP proxy wants a password, or refuses the one that it gets.",
    _SET_PROXY
    + provided(
        "the proxy accepts only NTLM or Kerberos",
        investigate("ask its administrator to admit this machine by its address"),
    ),
    side=Side.SOURCE,
    reach=ProbeReach.FIRST_GATEWAY,
    part="proxy",
)
PROXY_FORBIDS = RouteCause(
    "proxy-forbids",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The site's HTTP proxy forbids the port or the host of the gateway that the site has to dial.",
    investigate("ask its administrator to allow CONNECT to that address")
    + provided(
        "it allows only port 443",
        investigate("run `proconsul setup -wan-address HOST:443` on that gateway"),
    ),
    side=Side.SOURCE,
    reach=ProbeReach.FIRST_GATEWAY,
    part="proxy",
)
PROXY_DECRYPTS = RouteCause(
    "proxy-decrypts-tls",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The site's HTTP proxy decrypts TLS, which the mutual TLS between sites rules out.",
    investigate("ask its administrator to exempt that address from TLS inspection")
    + provided(
        "it is exempt", investigate("check that no web server or load balancer ends TLS there")
    ),
    side=Side.SOURCE,
    reach=ProbeReach.FIRST_GATEWAY,
    part="proxy",
)
ISOLATED = RouteCause(
    "isolated",
    Component.GATEWAY,
    Severity.CRITICAL,
    "Our gateways work from inside, but none of many other datacenters responds to them.",
    investigate("check the uplink and the firewall of the gateways of {datacenter}"),
    side=Side.SOURCE,
    reach=ProbeReach.FIRST_GATEWAY,
    part="uplink",
)
OFFLINE = RouteCause(
    "offline",
    Component.DATACENTER,
    Severity.NOTE,
    "An often-offline datacenter is away. That is no fault, but calls to it fail.",
    wait("it reconnects by itself")
    + provided(
        "it should be online",
        investigate("ask somebody at {datacenter} to check its power and its network"),
    ),
)
REMOTE_SERVERS_UNREACHABLE = RouteCause(
    "remote-servers-unreachable",
    Component.SERVERS,
    Severity.CRITICAL,
    "The other datacenter's gateway responds, but the servers behind it do not.",
    restart_agent(DATACENTER, ()),
    reach=ProbeReach.SERVER,
    part="server",
)
BEYOND_GATEWAY = RouteCause(
    "beyond-gateway",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The connection ended behind the gateway, and nothing more could be found out.",
    ASK_BOTH_ENDS,
    side=Side.DIALED,
)
UNREACHABLE_FROM_OUTSIDE = RouteCause(
    "unreachable-from-outside",
    Component.GATEWAY,
    Severity.CRITICAL,
    "Our gateway works from inside, but the other datacenter does not reach it.",
    investigate("correct the gateway's -wan-address, or open the firewall"),
    side=Side.SOURCE,
    part="return route",
)
NO_RETURN_ROUTE = RouteCause(
    "no-return-route",
    Component.DATACENTER,
    Severity.CRITICAL,
    "The other datacenter cannot dial back, for a reason that only it knows.",
    look_there(DATACENTER),
    follows_from=(NO_GATEWAY, GATEWAY_AGENT_DOWN),
    part="return route",
)
PATH_MTU = RouteCause(
    "path-mtu",
    Component.LINK,
    Severity.CRITICAL,
    "Small packets pass between the gateways, but large ones are dropped.",
    investigate(
        'let ICMP "fragmentation needed" and "packet too big" reach the gateways, clamp the'
        " TCP MSS on the tunnel or router, or lower the MTU of the gateways' interfaces"
    ),
    part="link",
)
RELAY_UNREACHABLE = RouteCause(
    "relay-unreachable",
    Component.GATEWAY,
    Severity.CRITICAL,
    "The relay that leads to a datacenter does not respond.",
    _REPAIR_HOP,
    reach=ProbeReach.FIRST_GATEWAY,
    part="relay",
)
GATEWAY_IGNORES_RELAYS = RouteCause(
    "gateway-ignores-relays",
    Component.GATEWAY,
    Severity.CRITICAL,
    "A gateway's agent is too old for relays, or has not received the setting.",
    wait("the setting spreads automatically")
    + provided(NO_HELP, investigate("upgrade proconsul on {node}") + look_there(DATACENTER)),
    reach=ProbeReach.FIRST_GATEWAY,
    part="gateway",
)
DETOUR = RouteCause(
    "detour",
    Component.LINK,
    Severity.WARNING,
    "Calls go through a relay, because their preferred route is broken.",
    _REPAIR_HOP,
    part="link",
    branch_may_report=True,
)
ACL = RouteCause(
    "acl",
    Component.REPLICATION,
    Severity.CRITICAL,
    "The primary does not let this datacenter copy the lists of gateways.",
    investigate(f"set acl.tokens.replication to a token with {TOKEN_RULES}"),
    side=Side.SOURCE,
    reach=ProbeReach.RESPONSE,
)
RPC = RouteCause(
    "rpc",
    Component.DATACENTER,
    Severity.CRITICAL,
    "The call itself has failed, for the reason in the report.",
    investigate("look at the server's log")
    + provided(
        "the error is EOF",
        investigate(
            "this machine may be revoked, or its datacenter removed, which `proconsul machines list`"
            " shows on a server of the primary"
        ),
    ),
)

SILENCES = REMOTE_GATEWAY_UNREACHABLE.code, NO_TUNNEL.code
"""The codes with which probes fail if nothing comes back from the other datacenter."""
CUTS = tuple(
    cause
    for cause in (*declared_in(globals()), *handshakes.ALL)
    if cause.severity is Severity.CRITICAL and cause not in (ACL, CLOCK_SKEW)
)
"""The causes that stop the servers' calls to or from a datacenter."""
