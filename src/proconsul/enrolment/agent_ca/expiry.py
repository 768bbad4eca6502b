"""The end of the agents' root, and the warning a year before it (docs/design/certificates.md)."""

from proconsul.domain.diagnosis.causes import certificates as causes
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.enrolment.agent_ca import Root
from proconsul.domain.root_renewal import RootLife
from proconsul.net.tls_config import TlsContexts
from proconsul.pki.agent_ca import ROOT_LIFETIME
from proconsul.pki.certificates import facts_of, last_to_end, utc
from proconsul.server.context import ServerContext
from proconsul.util.validity import WARN_BEFORE


def life_of(root: Root) -> RootLife:
    """Returns the facts about a root of the managed CA that decide its renewal."""
    ends_s = facts_of(root.certificate).validity.ends_s
    return RootLife(root.key_id, ends_s, ROOT_LIFETIME.total_seconds())


def root_warnings(context: ServerContext, tls: TlsContexts) -> list[Finding]:
    """Returns a warning in the root's last year.

    Only the primary warns of a managed root. It stops `WARN_BEFORE` the end, because every server then has
    the general warning about expiring certificates.
    """
    now_s = context.unix_ns() / 1e9
    trust = context.membership.current.trust
    if not context.config.agent_ca.enabled:
        root = _last_own_root(tls)
        why = "it is your own"
        remedy = causes.OWN_CA_EXPIRES.remedy
    elif context.config.identity.is_primary and trust.roots:
        root = life_of(trust.signing_root)
        why = "its renewal is overdue"
        remedy = causes.MANAGED_CA_EXPIRES.remedy
        if root.ends_s - now_s < WARN_BEFORE.total_seconds():
            return []
    else:
        return []
    if not (root and root.needs_warning(now_s)):
        return []
    reason = f"the agents' root ends on {utc(int(root.ends_s) * 10**9):%F}, and {why}"
    return [causes.ROOT_NOT_RENEWED.found(reason, datacenter=context.datacenter, remedy=remedy)]


def _last_own_root(tls: TlsContexts) -> RootLife | None:
    """Returns the CA in the operator's files that ends last, since they may still list a replaced one."""
    last = last_to_end("".join(tls.authority_pems))
    return RootLife("", last.ends_s, last.ends_s - last.begins_s) if last else None
