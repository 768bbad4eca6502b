"""Certificates and tokens that expire.

`certificates`, `federation status` and the agent's log give these remedies. A certificate in use is
critical once it has expired.
"""

from proconsul.domain.diagnosis.findings import (
    DATACENTER,
    Component,
    PlainCause,
    Severity,
)
from proconsul.domain.federation.remedies import (
    investigate,
    provided,
    run,
)

ROTATE_ROOT = "connect", "ca", "rotate"

EXPIRES = PlainCause(
    "certificate-expires",
    Component.CERTIFICATE,
    Severity.WARNING,
    "A certificate that a server uses expires soon, or has expired.",
    investigate("take the remedy for its kind, which the report names"),
    is_upkeep=True,
    branch_may_report=True,
)
FILE_EXPIRES = PlainCause(
    "certificate-file-expires",
    Component.CERTIFICATE,
    Severity.WARNING,
    "A certificate from a file expires soon, or has expired.",
    investigate("replace cert_file and key_file, then run `proconsul reload`"),
)
NOT_RENEWED = PlainCause(
    "certificate-not-renewed",
    Component.CERTIFICATE,
    Severity.WARNING,
    "A certificate that renews itself expires soon, or has expired.",
    investigate("the agent should have renewed it. Its log says what fails"),
)
OWN_CA_EXPIRES = PlainCause(
    "own-ca-expires",
    Component.CERTIFICATE,
    Severity.WARNING,
    "Your own CA for agents expires soon, or has expired.",
    investigate("add a new CA to ca_file on all agents, then replace their certificates"),
)
MANAGED_CA_EXPIRES = PlainCause(
    "managed-ca-expires",
    Component.CERTIFICATE,
    Severity.WARNING,
    "The managed CA for agents expires soon, or has expired.",
    investigate("rotate it with `proconsul tls ca rotate`")
    + provided(
        "this machine was away for years",
        investigate("follow docs/how-to/runbooks/expired-certificates.md instead"),
    ),
)
MESH_ROOT_EXPIRES = PlainCause(
    "mesh-root-expires",
    Component.CERTIFICATE,
    Severity.WARNING,
    "The mesh's root expires soon, or has expired.",
    run("", *ROTATE_ROOT),
)
BRANCH_ROOT_EXPIRES = PlainCause(
    "branch-root-expires",
    Component.CERTIFICATE,
    Severity.WARNING,
    "A branch's own root for the mesh expires soon. A rotation in the primary does not replace it.",
    run(DATACENTER, *ROTATE_ROOT),
    is_upkeep=True,
    branch_may_report=True,
)
ROOT_NOT_RENEWED = PlainCause(
    "root-not-renewed",
    Component.CERTIFICATE,
    Severity.WARNING,
    "A root ends within a year. It is your own or in Vault, or its automatic rotation is held back.",
    run(DATACENTER, *ROTATE_ROOT),
    is_upkeep=True,
    branch_may_report=True,
)
INTERMEDIATE_EXPIRES = PlainCause(
    "mesh-intermediate-expires",
    Component.CERTIFICATE,
    Severity.WARNING,
    "A datacenter's intermediate CA for the mesh expires soon, or has expired.",
    investigate("the leader should have renewed it in the primary. Its log says what fails"),
    follows_from=(MESH_ROOT_EXPIRES,),
)
TOKEN_EXPIRES = PlainCause(
    "token-expires",
    Component.ACL,
    Severity.WARNING,
    "A token expires soon.",
    investigate("if the token is still needed, create a new one"),
)
