"""Settings that admit more than their ACLs suggest. New ones are refused, but existing ones keep working."""

from proconsul.domain.diagnosis.findings import Cause, Component, PlainCause, Severity
from proconsul.domain.federation.remedies import investigate

SERVER_PORT_OPEN = PlainCause(
    "server-port-open",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "ACLs deny by default, but any host can join as a server, and then has all tokens.",
    investigate(
        "turn on TLS with verify_incoming on {node}, or set verify_incoming = false if you trust all"
        " hosts that reach it"
    ),
)
ANY_AUDIENCE = PlainCause(
    "jwt-any-audience",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "An auth method or `auto_config` accepts the JWTs that its issuer has made for other programs.",
    investigate(
        "set BoundAudiences in each auth method of the type jwt that has an OIDCDiscoveryURL, and"
        " bound_audiences in auto_config"
    ),
    branch_may_report=True,
)
GARBLED_RULES = PlainCause(
    "garbled-rules",
    Component.CONFIGURATION,
    Severity.CRITICAL,
    "An ACL rule was not saved as UTF-8. Its name matches nothing, so it denies nothing either.",
    investigate(
        "find the name with `proconsul acl policy read -id ID`, and update the policy from a file in"
        " UTF-8"
    ),
    branch_may_report=True,
)
NOMAD_WITHOUT_MESH = PlainCause(
    "nomad-without-mesh-write",
    Component.CONFIGURATION,
    Severity.NOTE,
    "A token, role or binding rule with `builtin/nomad-server` lacks the permission that Nomad needs for"
    " jobs with gateways.",
    investigate(
        "if Nomad runs gateways, run `proconsul acl policy create -name nomad-mesh -rules"
        " 'mesh = \"write\"'`. Add that policy to each of these tokens and roles, and bind it with the"
        ' selector of each of these rules. Otherwise, a policy with mesh = "read" ends this note'
    ),
    branch_may_report=True,
)
UNRESTRICTED_IDENTITY = Cause(
    "identity-admitted-by-wildcard",
    Component.INTENTIONS,
    Severity.WARNING,
    "An intention from `*`, or the default policy, admits an identity of people.",
    investigate(
        "create the intentions that it needs by name, and then run `proconsul people restrict {identity}`"
    ),
    is_upkeep=True,
)
