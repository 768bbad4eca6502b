"""Enrols a server with `agent_ca.invitation` before it is built, where nobody can run `setup`.

The Helm chart's Secret has this invitation. A certificate there would need new pods at every rotation.

See docs/design/envoy.md.
"""

import asyncio
import json
import logging
import time
from pathlib import Path

from proconsul.cluster import tls_files
from proconsul.domain.catalog.kubernetes import CLUSTER
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.domain.enrolment.machines import (
    NEEDS_STATE,
    SERVER,
    Applicant,
    Enrolment,
    token_kinds,
)
from proconsul.domain.errors import DomainError
from proconsul.enrolment.client import enrol
from proconsul.enrolment.pod_invitations import LIFETIME_S, request_invitation
from proconsul.enrolment.token_recovery import token_file
from proconsul.pki import agent_ca
from proconsul.runtime import atomic_file
from proconsul.settings.agent import AgentConfig
from proconsul.util.defaults import AGENT_CERT_FILE
from proconsul.util.errors import ConfigError, ProconsulError

log = logging.getLogger("proconsul.enrolment")

RETRY_S = 5.0
PENDING_KEY_FILE = "tls/join-key.pem"
"""Exists while an enrolment is unfinished. The same key costs no second use of the invitation."""


def enrol_once(config: AgentConfig) -> None:
    """Does nothing if there is a certificate. Waits for the primary. Raises `ProconsulError`."""
    data = Path(config.data_dir)
    if (data / AGENT_CERT_FILE).exists():
        return
    line = InvitationLine.parse(config.agent_ca.invitation)
    pending = data / PENDING_KEY_FILE
    if (line.datacenter, line.domain) != (config.datacenter, config.domain.rstrip(".")):
        raise ConfigError(
            f"agent_ca.invitation is for the datacenter {line.datacenter} in the domain {line.domain}:"
            " correct datacenter and domain, or create another invitation"
        )
    if (data / "raft").exists():
        raise ConfigError(
            f"{data} has the state of a server that was not enrolled: remove agent_ca.invitation to keep it,"
            " or start with an empty data directory"
        )
    if not pending.exists():
        atomic_file.write(pending, agent_ca.new_key())
    key = pending.read_text(encoding="ascii")
    applicant = Applicant(
        node=config.node_name,
        roles=(SERVER,),
        address=config.addresses.serf_lan_advertise,
        csr=agent_ca.signing_request(key),
        start=NEEDS_STATE,
        cluster_token=config.acl.tokens.replication,
    )
    _save(data, key, _redeem(config, line, applicant))
    pending.unlink()
    log.info("enrolled this server: datacenter=%s node=%s", line.datacenter, config.node_name)


def _redeem(config: AgentConfig, configured: InvitationLine, applicant: Applicant) -> Enrolment:
    """Prefers an invitation from the running servers, because the configured one may be outdated."""
    renewed = None
    expiry = 0.0
    while True:
        if renewed is None or time.monotonic() > expiry:
            renewed = asyncio.run(request_invitation(config))
            expiry = time.monotonic() + LIFETIME_S
        try:
            enrolment = asyncio.run(enrol(renewed or configured, applicant))
        except DomainError as error:
            if renewed is None:
                raise ConfigError(
                    f"{error}. On Kubernetes, see docs/how-to/kubernetes.md"
                ) from None
            # The name is taken until gossip notices that the previous pod is dead.
            log.warning("trying again, because %s", error)
            time.sleep(RETRY_S)
            continue
        except ProconsulError as error:
            # The last line has advice for `setup`.
            log.warning("trying again, because %s", " ".join(str(error).rsplit("\n", 1)[0].split()))
            continue
        if applicant.cluster_token and CLUSTER not in enrolment.tokens:
            raise ConfigError(
                f"{enrolment.primary_datacenter} cannot enrol a cluster: upgrade its servers"
            )
        return enrolment


def _save(data: Path, key: str, enrolment: Enrolment) -> None:
    """The certificate is written last, because it marks the enrolment as done."""
    secrets = {kind: enrolment.tokens[kind] for kind in token_kinds((SERVER,))}
    token_file.write(data, token_file.OwnTokens(secrets))
    for pool in "local", "remote":
        atomic_file.write(data / "serf" / f"{pool}.keyring", json.dumps(enrolment.gossip_keys))
    tls_files.install_enrolment(data, key, enrolment)
