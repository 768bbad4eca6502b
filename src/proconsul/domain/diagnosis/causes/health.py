"""The health of the federation.

The servers compare their views of the federation. With the managed CA, each leader also has its listed
machines try a new connection and their tokens.
"""

from proconsul.compat.releases import BASELINE_VERSION
from proconsul.domain.diagnosis.causes import certificates, routes
from proconsul.domain.diagnosis.findings import (
    DATACENTER,
    NODE,
    Cause,
    Component,
    PlainCause,
    Severity,
)
from proconsul.domain.enrolment import namesakes
from proconsul.domain.federation.remedies import (
    GONE,
    NO_HELP,
    Action,
    Machines,
    Step,
    enrol_again,
    investigate,
    look_there,
    provided,
    restart_agent,
    run,
    wait,
)

_AWAIT_EXCHANGE = wait("servers exchange this automatically") + provided(
    NO_HELP, look_there(DATACENTER)
)
_ENROL = provided(NO_HELP, enrol_again(DATACENTER, NODE))
_ADD = "proconsul services add {service}"
_DEAD_GATEWAY = (
    routes.GATEWAY_AGENT_DOWN,
    routes.GATEWAY_REFUSED,
    routes.GATEWAY_SILENT,
    routes.REMOTE_GATEWAY_UNREACHABLE,
    routes.SITE_SILENT,
)

AUTHORITY_INVALID = PlainCause(
    "authority-invalid",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "The mesh's root or an intermediate is expired or not yet valid, or a datacenter has no"
    " signer for agents.",
    (
        Step(Action.SET_CLOCK, DATACENTER, machines=Machines.EVERY_SERVER),
        *wait("an intermediate is replaced automatically"),
        *provided(
            "the root stays invalid",
            run("{owner}", *certificates.ROTATE_ROOT),
        ),
    ),
    follows_from=(routes.CLOCK_SKEW, routes.BRANCH_ROOT_EXPIRED),
)
BRANCH_OBSTACLE = PlainCause(
    "branch-obstacle",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "The federation has branches, but an agent or a setting does not confine them: Consul,"
    " or a server without ACLs, the managed CA or mesh gateways.",
    investigate("upgrade or stop the agent that the reason names, or restore the setting"),
    branch_may_report=True,
)
LEAF_INVALID = PlainCause(
    "leaf-invalid",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "A proxy uses a certificate that is expired or not yet valid.",
    wait("they are renewed automatically")
    + provided(NO_HELP, investigate("read the log of {node}")),
    follows_from=(AUTHORITY_INVALID,),
    branch_may_report=True,
)
MACHINE_COPY = PlainCause(
    "machine-copy",
    Component.MACHINE,
    Severity.WARNING,
    "A copy of a running machine has started, and was fenced.",
    investigate("erase the copy, or follow docs/how-to/runbooks/copied-machine.md"),
    branch_may_report=True,
)
CONFIGURATION_NOT_IN_FORCE = Cause(
    "configuration-not-in-force",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "An agent could not start with your files, and runs with their last working copy.",
    investigate("correct the file on that machine") + restart_agent(DATACENTER, [NODE]),
    branch_may_report=True,
)
MACHINE_NAMESAKE = PlainCause(
    "machine-namesake",
    Component.MACHINE,
    Severity.CRITICAL,
    "Two machines are listed under one name, because the primary was lost right after a"
    " replacement.",
    run("", "machines", "revoke", "-keep-invitation", "-key", "{key}", "{datacenter}/{node}"),
)
MACHINE_SILENT = PlainCause(
    "machine-silent",
    Component.MACHINE,
    Severity.CRITICAL,
    "A listed machine is off, has not started yet, or does not respond.",
    investigate(
        "start it, give it a server's new address with `proconsul setup -via`, or revoke it"
        " with `proconsul machines revoke`"
    ),
    follows_from=(routes.SERVER_UNREACHABLE, routes.SERVER_DOWN, *_DEAD_GATEWAY),
    same_node=True,
    branch_may_report=True,
)
MACHINE_JOINING = PlainCause(
    "machine-joining",
    Component.MACHINE,
    Severity.NOTE,
    "A machine has enrolled in the last 30 seconds, and its agent has not joined yet.",
    wait("`proconsul setup` is starting it"),
    branch_may_report=True,
)
MACHINE_LEFT = PlainCause(
    "machine-left",
    Component.MACHINE,
    Severity.WARNING,
    "A listed machine has left gracefully. Leaving revokes nothing, so it may return.",
    provided(GONE, run("", "machines", "revoke", "{datacenter}/{node}")),
    branch_may_report=True,
)
MACHINE_LOCKED_OUT = PlainCause(
    "machine-locked-out",
    Component.MACHINE,
    Severity.CRITICAL,
    "A machine is alive in gossip, but TLS or RPC with it fails, or its servers do not list it.",
    wait("certificates are renewed automatically") + _ENROL,
    follows_from=(*routes.CUTS, AUTHORITY_INVALID),
    branch_may_report=True,
)
MACHINE_TOKEN = PlainCause(
    "machine-token",
    Component.MACHINE,
    Severity.CRITICAL,
    "A machine's agent, DNS, replication or gateway token is unknown or lacks its permissions.",
    wait("a listed machine regains its tokens automatically") + _ENROL,
    follows_from=(routes.GATEWAY_TOKEN,),
    same_node=True,
    branch_may_report=True,
)
PROXY_TOKEN = Cause(
    "proxy-token",
    Component.PROXY,
    Severity.CRITICAL,
    "A proxy's token was deleted, perhaps by a restore, so it gets no new certificate or"
    " endpoints, and may admit nobody.",
    (Step(Action.SET_PROXY_TOKEN, DATACENTER, (NODE,)),),
    branch_may_report=True,
)
MACHINE_GATEWAY = PlainCause(
    "machine-gateway",
    Component.GATEWAY,
    Severity.CRITICAL,
    "A machine with the role `gateway` has no healthy gateway.",
    (Step(Action.RESTART_GATEWAY, DATACENTER, (NODE,)), *_ENROL),
    follows_from=(*_DEAD_GATEWAY, routes.NO_GATEWAY, routes.SERVERS_NOT_EXPOSED),
    branch_may_report=True,
)
GATEWAY_UNHEALTHY = PlainCause(
    "gateway-unhealthy",
    Component.GATEWAY,
    Severity.WARNING,
    "A check of a gateway is critical.",
    investigate("start its Envoy and its agent, or deregister it"),
    reported_as="unhealthy",
)
TWO_PRIMARIES = PlainCause(
    "two-primaries",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "Two datacenters act as the primary, and the changes in one of them will be lost.",
    _AWAIT_EXCHANGE,
)
PRIMARY_DIFFERS = PlainCause(
    "primary-differs",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "Two servers name different primaries or epochs.",
    _AWAIT_EXCHANGE,
    follows_from=(TWO_PRIMARIES,),
)
GATEWAYS_DIFFER = PlainCause(
    "gateways-differ",
    Component.GATEWAY,
    Severity.CRITICAL,
    "A datacenter dials another one at an old address.",
    _AWAIT_EXCHANGE,
    follows_from=routes.CUTS,
)
ROOTS_DIFFER = PlainCause(
    "roots-differ",
    Component.CERTIFICATE,
    Severity.CRITICAL,
    "A server does not trust the root under which another one signs.",
    _AWAIT_EXCHANGE,
    follows_from=routes.CUTS,
)
REVOCATIONS_DIFFER = PlainCause(
    "revocations-differ",
    Component.MACHINE,
    Severity.CRITICAL,
    "Two servers know different revocations or removals.",
    _AWAIT_EXCHANGE,
)
RELAYS_DIFFER = PlainCause(
    "relays-differ",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "Two servers have different relays or spokes.",
    _AWAIT_EXCHANGE,
    follows_from=routes.CUTS,
)
UNCHECKED = PlainCause(
    "not-checked",
    Component.DATACENTER,
    Severity.UNKNOWN,
    "A server or the leader did not report on its health, or a machine did not finish its check in time.",
    look_there(DATACENTER),
    follows_from=(*routes.CUTS, routes.SERVER_UNREACHABLE, routes.SERVER_DOWN),
    branch_may_report=True,
)
REPORT_CUT = PlainCause(
    "report-cut",
    Component.DATACENTER,
    Severity.CRITICAL,
    "A site has more faults or calls than its report can list, so some are not shown and send no alert.",
    investigate(
        "repair or deregister what is down in {datacenter}. Its console and `proconsul catalog services`"
        " know all of its services"
    ),
    is_upkeep=True,
    branch_may_report=True,
)
SITE_UNREPORTED = PlainCause(
    "site-unreported",
    Component.DATACENTER,
    Severity.UNKNOWN,
    "A site does not report its findings, and no fault of its route is known.",
    investigate("replace the servers of {datacenter} with proconsul, or monitor them directly"),
)
RELEASE_OUTDATED = PlainCause(
    "release-outdated",
    Component.DATACENTER,
    Severity.CRITICAL,
    "An agent runs a release that is no longer supported, and may not enforce every restriction.",
    investigate(
        f"upgrade all agents of {{datacenter}} to proconsul {BASELINE_VERSION} first, as the changelog of"
        " that release says, and only then to this one"
    ),
)
BRANCH_REPORTS = Cause(
    "branch-reports",
    Component.DATACENTER,
    Severity.CRITICAL,
    "A branch reports a fault, or disagrees with the centre. Only its own status has the remedy.",
    look_there(DATACENTER),
    follows_from=routes.CUTS,
)
NAMESAKES = Cause(
    "service-namesakes",
    Component.SERVICES,
    Severity.WARNING,
    "A service is in several datacenters, and some have not chosen between failover and"
    " separate services.",
    investigate(
        "on one of its machines there, "
        + namesakes.remedy(f"`{_ADD} -shared`", f"`{_ADD} -separate`")
    )
    + provided(
        "it was registered by hand",
        investigate(
            "add its datacenter to Datacenters or Separate of `proconsul config read -kind"
            " service-failover -name {service}`, and write that entry"
        ),
    ),
)
PROMOTION_CONFLICTS = PlainCause(
    "promotion-conflicts",
    Component.REPLICATION,
    Severity.CRITICAL,
    "A forced promotion has undone changes, which may have taken access away, and nobody has reviewed them.",
    investigate(
        "list them with `proconsul federation conflicts -datacenter {datacenter}`, repeat the changes"
        " that you still want, and then run it again with -discard"
    ),
)
INTENTION_DATACENTER = PlainCause(
    "intention-datacenter",
    Component.INTENTIONS,
    Severity.WARNING,
    "An intention names a datacenter that is neither a member nor invited, so it allows and denies"
    " nothing.",
    investigate("correct or delete these intentions, which `proconsul intention list` shows")
    + provided("the site is planned", investigate("invite it, which ends this warning")),
)
INTENTION_PADDED = Cause(
    "intention-hidden-characters",
    Component.INTENTIONS,
    Severity.WARNING,
    "A name in an intention has a space at one end or an invisible character, so it allows and denies"
    " nothing.",
    investigate(
        "create each of these intentions again with the name typed by hand, and delete the old one."
        " `proconsul intention list` shows such names in quotes"
    ),
    is_upkeep=True,
)
INTENTION_DOTTED = Cause(
    "intention-dotted-name",
    Component.INTENTIONS,
    Severity.WARNING,
    "An intention names SERVICE.SITE, which no service is called, so it allows and denies nothing.",
    investigate(
        "create each of these intentions again with dc:SITE/SERVICE or group:GROUP/SERVICE, and delete"
        " the old one"
    )
    + provided("a service will have that name", investigate("add it, which ends this warning")),
    is_upkeep=True,
)
DENIAL_OUTRANKED = Cause(
    "denial-outranked",
    Component.INTENTIONS,
    Severity.WARNING,
    "A denial that names a site does not hold, because an allow outranks it that is no exception inside it.",
    investigate(
        "add the needed denials with `proconsul intention create -deny`. If the calls are meant to pass,"
        " delete the denial that does not hold"
    ),
    is_upkeep=True,
)
SINGLE_GATEWAY = PlainCause(
    "single-gateway",
    Component.GATEWAY,
    Severity.NOTE,
    "A hub has three or more servers, but its spokes and branches all depend on one gateway.",
    investigate(
        "run a second gateway on another machine: `proconsul federation invite {datacenter} -role"
        " gateway`. docs/how-to/machines.md shows how a server gets that role"
    ),
)
