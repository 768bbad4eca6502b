"""`auto_config`: a client shows a JWT, and gets its settings, its gossip key and its token."""

import re

from msgspec import Struct

from proconsul.domain.acl.claims import JwtConfig
from proconsul.domain.base import GoStruct
from proconsul.domain.errors import DomainError
lazy from proconsul.domain.acl.bindings import interpolate
lazy from proconsul.domain.acl.types import ACLToken

TOKEN_DESCRIPTION = 'Auto Config Token for Node "{}"'
_NODE = re.compile(r"[\w.:@/=,#%&~!-]{1,128}")
"""It has no quotes, spaces, brackets or quantifiers: an assertion may put it into a regular expression."""


def introduced_node(token: ACLToken | None) -> str:
    """Returns the node to which `auto_config` gave the token, or "". Imitating one takes `acl:write`."""
    if token is None or not token.local or token.auth_method or token.expires_ns is not None:
        return ""
    nodes = (identity.node_name for identity in token.node_identities or ())
    return next((node for node in nodes if token.description == TOKEN_DESCRIPTION.format(node)), "")


class IntroRules(Struct, frozen=True):
    """Says which JWTs introduce a node (`auto_config.authorization.static`)."""

    jwt: JwtConfig
    assertions: tuple[str, ...]

    def assertions_for(self, node: str) -> list[str]:
        """Returns filter expressions that must all match. Raises `DomainError`."""
        if not _NODE.fullmatch(node):  # it could change an expression's meaning (CVE-2021-41803)
            raise DomainError("auto_config needs a node_name of letters, digits and -_.:@/=,#%&~!")
        variables = {"node": node.lower(), "segment": "", "partition": "default"}
        return [interpolate(assertion, variables) for assertion in self.assertions]


class AutoConfigRequest(GoStruct, frozen=True, gc=False):
    datacenter: str = ""
    node: str = ""
    node_id: str = ""
    jwt: str = ""
    earlier_token: str = ""
    """Proves that the caller is the node that got this token. A node ID is public, and proves nothing."""


class ClientSettings(GoStruct, frozen=True, gc=False):
    """Everything that servers may set on a client, under the names of the configuration."""

    primary_datacenter: str
    retry_join: tuple[str, ...]
    encrypt: str
    encrypt_verify_incoming: bool
    encrypt_verify_outgoing: bool
    verify_server_hostname: bool
    tls_min_version: str
    acl: dict[str, str | bool]
    default_intention_policy: str
    agent_token: str
