"""Builds the validator for each type of auth method."""

from proconsul.acl.auth.jwt_validator import JwtValidator
from proconsul.acl.auth.kubernetes import KubernetesConfig, KubernetesValidator
from proconsul.acl.auth.oidc_validator import OidcValidator
from proconsul.domain.acl import oidc
from proconsul.domain.acl.claims import JwtConfig
from proconsul.domain.acl.types import ACLAuthMethod
from proconsul.domain.errors import DomainError
from proconsul.domain.golang.weak_decode import WeakDecodeError, weak_decode
from proconsul.runtime.single_flight import Spawn

type Validator = JwtValidator | KubernetesValidator | OidcValidator

_UNSUPPORTED = {"aws-iam": '. "aws-iam" is not supported'}


def build_validator(method: ACLAuthMethod, spawn: Spawn) -> Validator:
    """Does no I/O, and may run on a thread. Raises `DomainError` for an invalid type or configuration."""
    match method.type:
        case "jwt":
            return JwtValidator(_decode(method, JwtConfig), spawn)
        case "kubernetes":
            return KubernetesValidator(_decode(method, KubernetesConfig))
        case oidc.TYPE:
            return OidcValidator(_decode(method, oidc.OidcConfig), spawn)
        case other:
            raise DomainError(
                f"Type should be one of: [jwt kubernetes oidc]{_UNSUPPORTED.get(other, '')}"
            )


def _decode[Config: (JwtConfig, KubernetesConfig, oidc.OidcConfig)](
    method: ACLAuthMethod, type_: type[Config]
) -> Config:
    try:
        config, unknown = weak_decode(method.config or {}, type_)
    except (WeakDecodeError, ValueError, OverflowError) as error:
        raise DomainError(f"error decoding config: {error}") from None
    if unknown:
        raise DomainError(
            f"error decoding config: invalid keys: {', '.join(unknown)}. "
            f"The keys are {', '.join(type_.__struct_encode_fields__)}"
        )
    return config
