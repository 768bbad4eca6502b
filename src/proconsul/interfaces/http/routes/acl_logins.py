"""The operations for logins, auth methods and binding rules, and for examining ACLs."""

from proconsul.domain.acl.enforce import ACLAuthorizationRequest, ACLAuthorizationResponse
from proconsul.domain.acl.requests import (
    ACLLoginParams,
    ACLOIDCAuthURLParams,
    ACLOIDCCallbackParams,
    ACLReplicationStatus,
)
from proconsul.domain.acl.types import (
    ACLAuthMethod,
    ACLAuthMethodListStub,
    ACLBindingRule,
    ACLToken,
)
from proconsul.interfaces.http.acl import endpoints, logins, permissions, tokens
from proconsul.interfaces.http.operation import (
    ABSENT,
    NOT_FOUND,
    TEXT,
    ApiOperation,
    QueryParameter,
    Supports,
    Trait,
)
from proconsul.interfaces.http.routes.parameters import CAS, CHANGED
from proconsul.interfaces.http.shapes.acl import RulesCheck, SignInAddress, TokenPermissions
from proconsul.rpc.table import Cost

OPERATIONS = (
    ApiOperation(
        id="acl.login",
        route="POST /v1/acl/login",
        handler=logins.login,
        cost=Cost.WRITE,
        description=(
            "Exchanges a JWT for a token, and returns it. `Meta` is added to the token's "
            "description. A refused [login](../how-to/people.md#let-programs-log-in) gets 403 "
            "with the reason."
        ),
        needs=[],
        supports=Supports.DC,
        traits=Trait.NEEDS_ACLS,
        body=ACLLoginParams,
        returns=ACLToken,
        example_body='{"AuthMethod": "ci", "BearerToken": "$JWT", "Meta": {"job": "42"}}',
    ),
    ApiOperation(
        id="acl.oidc_auth_url",
        route="POST /v1/acl/oidc/auth-url",
        handler=logins.oidc_auth_url,
        cost=Cost.POINT,
        description=(
            "Begins a [sign-in](../how-to/people.md#let-people-sign-in), and returns the provider's "
            "address. The primary datacenter serves it. `AuthMethod` may be empty if only one has the "
            "type `oidc`. Send a random `ClientNonce`, so that a stolen code is useless. `Meta` is refused."
        ),
        needs=[],
        traits=Trait.NEEDS_ACLS,
        body=ACLOIDCAuthURLParams,
        returns=SignInAddress,
        example_body=(
            '{"AuthMethod": "staff", "RedirectURI": "http://localhost:8550/oidc/callback", '
            '"ClientNonce": "hJ3x9QvTz0"}'
        ),
    ),
    ApiOperation(
        id="acl.oidc_callback",
        route="POST /v1/acl/oidc/callback",
        handler=logins.oidc_callback,
        cost=Cost.WRITE,
        description=(
            "Exchanges the provider's code for a person's token, and returns it. In a branch, the "
            "secret works only there. A refused sign-in gets 403 with the reason."
        ),
        needs=[],
        traits=Trait.NEEDS_ACLS,
        body=ACLOIDCCallbackParams,
        returns=ACLToken,
        example_body='{"AuthMethod": "staff", "State": "...", "Code": "...", "ClientNonce": "hJ3x9QvTz0"}',
    ),
    ApiOperation(
        id="acl.logout",
        route="POST /v1/acl/logout",
        handler=logins.logout,
        cost=Cost.WRITE,
        description="Deletes the token of the request, which must come from a login.",
        needs=[],
        supports=Supports.DC,
        traits=Trait.NEEDS_ACLS | Trait.IGNORES_NAMESPACE,
        returns=bool,
    ),
    ApiOperation(
        id="acl.create_auth_method",
        route="PUT /v1/acl/auth-method",
        handler=logins.set_auth_method,
        cost=Cost.WRITE,
        description="Creates an auth method, and returns it.",
        needs=["acl:write"],
        supports=Supports.DC,
        traits=Trait.NEEDS_ACLS,
        body=ACLAuthMethod,
        returns=ACLAuthMethod,
        example_body=(
            '{"Name": "ci", "Type": "jwt", "Config": {"JWTValidationPubKeys": ["$PUBLIC_KEY"], '
            '"BoundAudiences": ["consul"]}}'
        ),
    ),
    ApiOperation(
        id="acl.auth_methods",
        route="GET /v1/acl/auth-methods",
        handler=logins.auth_methods,
        cost=Cost.ROWS,
        description="Lists the auth methods. Their `Config` is left out.",
        needs=["acl:read"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.NEEDS_ACLS,
        returns=list[ACLAuthMethodListStub],
    ),
    ApiOperation(
        id="acl.auth_method",
        route="GET /v1/acl/auth-method/:method",
        handler=logins.auth_method,
        cost=Cost.POINT,
        description="Returns an auth method, or 404. `OIDCClientSecret` is hidden without `acl:write`.",
        needs=["acl:read"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.NEEDS_ACLS,
        returns=ACLAuthMethod,
        statuses=[ABSENT],
    ),
    ApiOperation(
        id="acl.update_auth_method",
        route="PUT /v1/acl/auth-method/:method",
        handler=logins.set_auth_method,
        cost=Cost.WRITE,
        description="Replaces an auth method, and returns it.",
        needs=["acl:write"],
        parameters=[CAS],
        supports=Supports.DC,
        traits=Trait.NEEDS_ACLS,
        body=ACLAuthMethod,
        returns=ACLAuthMethod,
        statuses=[CHANGED],
        example_body=(
            '{"Type": "jwt", "MaxTokenTTL": "1h", "Config": {"JWTValidationPubKeys": '
            '["$PUBLIC_KEY"], "BoundAudiences": ["consul"]}}'
        ),
    ),
    ApiOperation(
        id="acl.delete_auth_method",
        route="DELETE /v1/acl/auth-method/:method",
        handler=logins.delete_auth_method,
        cost=Cost.WRITE,
        description="Deletes an auth method, with its binding rules and its tokens.",
        needs=["acl:write"],
        supports=Supports.DC,
        traits=Trait.NEEDS_ACLS,
        returns=bool,
        statuses=[NOT_FOUND],
    ),
    ApiOperation(
        id="acl.create_binding_rule",
        route="PUT /v1/acl/binding-rule",
        handler=logins.set_rule,
        cost=Cost.WRITE,
        description="Creates a binding rule, and returns it.",
        needs=["acl:write"],
        supports=Supports.DC,
        traits=Trait.NEEDS_ACLS,
        body=ACLBindingRule,
        returns=ACLBindingRule,
        example_body='{"AuthMethod": "ci", "BindType": "service", "BindName": "web"}',
    ),
    ApiOperation(
        id="acl.binding_rules",
        route="GET /v1/acl/binding-rules",
        handler=logins.rules,
        cost=Cost.ROWS,
        description="Lists the binding rules.",
        needs=["acl:read"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.NEEDS_ACLS,
        parameters=[QueryParameter("authmethod", str, "Only the rules of this auth method")],
        returns=list[ACLBindingRule],
    ),
    ApiOperation(
        id="acl.binding_rule",
        route="GET /v1/acl/binding-rule/:rule_id",
        handler=logins.rule,
        cost=Cost.POINT,
        description="Returns a binding rule, or 404.",
        needs=["acl:read"],
        supports=Supports.READ_OPTIONS,
        traits=Trait.NEEDS_ACLS,
        returns=ACLBindingRule,
        statuses=[ABSENT],
    ),
    ApiOperation(
        id="acl.update_binding_rule",
        route="PUT /v1/acl/binding-rule/:rule_id",
        handler=logins.set_rule,
        cost=Cost.WRITE,
        description="Replaces a binding rule, and returns it.",
        needs=["acl:write"],
        parameters=[CAS],
        supports=Supports.DC,
        traits=Trait.NEEDS_ACLS,
        body=ACLBindingRule,
        returns=ACLBindingRule,
        statuses=[CHANGED],
        example_body='{"AuthMethod": "ci", "BindType": "role", "BindName": "web"}',
    ),
    ApiOperation(
        id="acl.delete_binding_rule",
        route="DELETE /v1/acl/binding-rule/:rule_id",
        handler=logins.delete_rule,
        cost=Cost.WRITE,
        description="Deletes a binding rule.",
        needs=["acl:write"],
        supports=Supports.DC,
        traits=Trait.NEEDS_ACLS,
        returns=bool,
        statuses=[NOT_FOUND],
    ),
    ApiOperation(
        id="acl.replication",
        route="GET /v1/acl/replication",
        handler=endpoints.replication,
        cost=Cost.POINT,
        description=(
            "Reports how a secondary copies ACLs. The response has `Enabled`, `Running`, "
            "`SourceDatacenter`, the replicated indexes, `LastSuccess` and `LastError`."
        ),
        needs=[],
        supports=Supports.DC | Supports.CONSISTENCY,
        traits=Trait.NEEDS_ACLS | Trait.IGNORES_NAMESPACE,
        returns=ACLReplicationStatus,
    ),
    ApiOperation(
        id="acl.authorize",
        route="POST /v1/internal/acl/authorize",
        handler=tokens.authorize,
        cost=Cost.ROWS,
        description=(
            "Says whether the token of the request has up to 64 permissions. It returns the same "
            "list, with `Allow` in each item."
        ),
        needs=[],
        supports=Supports.DC,
        traits=Trait.NEEDS_ACLS,
        body=list[ACLAuthorizationRequest],
        returns=list[ACLAuthorizationResponse],
        example_body='[{"Resource": "service", "Segment": "web", "Access": "write"}]',
    ),
    ApiOperation(
        id="acl.permissions",
        route="GET /v1/internal/acl/rights",
        handler=permissions.permissions,
        cost=Cost.ROWS,
        description=(
            "Lists the effective rules of a token. Each has the `Access` that wins, and the "
            "`Policies` that have a rule for its name. With `resource`, `Trial` says whether that "
            "access is allowed, and which rule decides. Its `Rule` is null if none matches, or if "
            "several decide together. Consul lacks this route."
        ),
        needs=["acl:read"],
        acl_note="Without `accessor`, none is needed.",
        supports=Supports.DC,
        traits=Trait.NEEDS_ACLS,
        parameters=[
            QueryParameter(
                "accessor", str, "The token to examine. The default is that of the request"
            ),
            QueryParameter("resource", str, "A resource to try, such as `service`"),
            QueryParameter("name", str, "The name to try it with"),
            QueryParameter("access", str, "The access to try, such as `write`"),
        ],
        returns=TokenPermissions,
        statuses=[NOT_FOUND],
        example_query="accessor=$ACCESSOR_ID",
    ),
    ApiOperation(
        id="acl.check_rules",
        route="POST /v1/internal/acl/check-rules",
        handler=permissions.check_rules,
        cost=Cost.WRITE,
        description=(
            "Checks the rules of a policy, and stores nothing. `Error` says why they cannot be "
            "parsed, and `Warning` which of them have no effect. Consul lacks this route."
        ),
        needs=["acl:read"],
        traits=Trait.NEEDS_ACLS,
        body=TEXT,
        returns=RulesCheck,
        example_body='key_prefix "app/" { policy = "read" }',
    ),
)
