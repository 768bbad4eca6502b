"""The table of all commands that read a text file, each with a small sample."""

import json
from pathlib import Path
from typing import NamedTuple

import pyrage

from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.pki import certs
from tests.support.certs import TestAuthority
from tests.support.ssh_keys import public_key


class Reader(NamedTuple):
    """A command line in which `{}` stands for the file."""

    line: str
    name: str
    text: str
    expected: str
    """Its requests or its output have this if it has read the file correctly."""
    skips_text: bool = False
    """True for PEM and keys, where other text may have any encoding."""


_RULES = '# Offices\nkey_prefix "büro/" {\n  policy = "deny"\n}\n'
_ENTRY = 'kind = "service-defaults"\nname = "shop"\nmeta {\n  owner = "Zoë"\n}\n'
_SERVICE = '# Shop\nservice {\n  name = "shop"\n  id = "Zoë"\n}\n'
_TEMPLATED = 'TemplatedPolicy "builtin/service" {\n  Name = "Zoë"\n}\n'
_INTENTION = '{\n"SourceName": "a",\n"DestinationName": "b",\n"Description": "Zoë"\n}\n'
_UNKNOWN_SETTING = '# The error shows what was read.\n"Zoë" = 1\n'
_KEYS = json.dumps([{"key": "Zoë", "value": "eA=="}], indent=1, ensure_ascii=False)
_INVITATION = InvitationLine("secret", (), "dc7", "consul", ("server",), "dc1", (), ()).encode()
_SSH_KEY = public_key("laptop")
_AGE = pyrage.x25519.Identity.generate()
_SNAPSHOT_READERS = ("snapshot decode", "snapshot inspect", "snapshot restore")
_ENVOY = "connect envoy -bootstrap -proxy-id web -grpc-addr https://127.0.0.1:1"
_SETUP = "setup -dry-run -dir new -address 127.0.0.1"
_ACME = "-acme-directory https://127.0.0.1:1 -agree-to-terms"
_PUBLISH = "services publish -host shop.test"

READERS = (
    Reader("kv get -token-file {} a", "a.token", "s3cret\n", "token=s3cret;"),
    Reader("acl bootstrap {}", "a.token", "s3cret\n", '"s3cret"'),
    Reader("acl set-agent-token default @{}", "a.token", "s3cret\n", '"s3cret"'),
    Reader("login -method m -token-sink-file sink -bearer-token-file {}", "a.jwt", "s3cret\n", '"s3cret"'),
    Reader("peering establish -name p -peering-token @{}", "a.token", "s3c\nret\n", '"s3cret"'),
    Reader("acl policy create -name p -token-secret -from-token @{}", "a.token", "s3cret\n", "token=s3cret;"),
    Reader("acl policy create -name p -rules @{}", "rules.hcl", _RULES, "büro/"),
    Reader(f"acl policy update -no-merge -id {'0' * 36} -rules @{{}}", "rules.hcl", _RULES, "büro/"),
    Reader("acl translate-rules @{}", "rules.hcl", _RULES.replace("_prefix", ""), 'key_prefix "büro/"'),
    *(
        Reader(f"acl {line} {{}}", "templated.hcl", _TEMPLATED, '"Zoë"')
        for line in (
            "role create -name r -templated-policy-file",
            "token create -templated-policy-file",
            "templated-policy preview -file",
            *(
                f"{noun} update -id {'0' * 36} -{verb}-templated-policy-file"
                for noun in ("role", "token")
                for verb in ("append", "replace")
            ),
        )
    ),
    *(
        row
        for line in ("acl auth-method create -name m -type jwt", "acl auth-method update -name m")
        for row in (
            Reader(f"{line} -config @{{}}", "method.json", '{\n"BoundIssuer": "Zoë"\n}\n', '"Zoë"'),
            Reader(f"{line} -kubernetes-service-account-jwt @{{}}", "a.jwt", "s3cret\n", '"s3cret"'),
            Reader(f"{line} -kubernetes-ca-cert @{{}}", "ca.pem", "", "-----\\nMII", True),
        )
    ),
    Reader("people add -ssh-key {} carl", "carl.pub", f"{_SSH_KEY} Zoë\n", f'["{_SSH_KEY}"]', True),
    Reader("config write {}", "entry.hcl", _ENTRY, '"Zoë"'),
    Reader("config delete -filename {}", "entry.hcl", _ENTRY, "/service-defaults/shop"),
    Reader("intention create -file {}", "intention.json", _INTENTION, '"Zoë"'),
    Reader("connect ca set-config -config-file {}", "ca.json", '{\n"Provider": "Zoë"\n}\n', '"Zoë"'),
    Reader("kv import @{}", "keys.json", _KEYS, "Imported: Zoë"),
    Reader("catalog nodes -filter @{}", "filter.txt", 'Meta.owner == "Zoë"\n', "filter=Meta.owner"),
    Reader("services register {}", "SHOP.HCL", _SERVICE, '"Zoë"'),
    Reader("services deregister {}", "SHOP.HCL", _SERVICE, "Deregistered service: Zoë"),
    *(
        Reader(line, "agent.hcl", _UNKNOWN_SETTING, "Zoë")
        for line in (
            "validate {}",
            *(
                f"{command} {flag} {last}"
                for flag in ("-config-file {}", "-config-dir .")
                for command, last in (
                    ("agent", ""),
                    ("migrate check", ""),
                    ("snapshot list", ""),
                    *((name, "s3://bucket/a.snap") for name in _SNAPSHOT_READERS),
                )
            ),
        )
    ),
    Reader(f"{_SETUP} -join @{{}}", "invitation.txt", f"{_INVITATION[:40]}\n{_INVITATION[40:]}\n", "dc7"),
    Reader(f"{_SETUP} -http-proxy @{{}}", "proxy.txt", "http://ada:Zoë@proxy:3128\n", "http-proxy.hcl"),
    Reader("snapshot save -encrypt-to {} new.snap", "keys.txt", f"{_AGE.to_public()}\n", "/snapshot", True),
    *(
        Reader(line, "keys.txt", f"{_AGE}\n", "gzip", True)
        for line in (
            *(f"{name} -decrypt-with {{}} sealed.age" for name in _SNAPSHOT_READERS[:2]),
            "migrate check -snapshot sealed.age -decrypt-with {}",
            f"{_SETUP} -from-snapshot sealed.age -decrypt-with {{}}",
        )
    ),
    Reader("snapshot restore -access keep -decrypt-with {} sealed.age", "key", f"{_AGE}\n", "opened", True),
    Reader("tls cert create -cli -ca {} -key ca-key.pem", "ca.pem", "", "Saved", True),
    Reader("tls cert create -cli -ca ca.pem -key {}", "ca-key.pem", "", "Saved", True),
    *(
        Reader(f"kv get -http-addr https://127.0.0.1:1 {flags} a", name, "", "connection refused", True)
        for flags, name in (
            ("-ca-file {}", "ca.pem"),
            ("-client-cert {} -client-key shop-key.pem", "shop.pem"),
            ("-client-cert shop.pem -client-key {}", "shop-key.pem"),
        )
    ),
    Reader(f"{_ENVOY} -grpc-ca-file {{}}", "ca.pem", "", "-----\\nMII", True),
    Reader(f"{_PUBLISH} -cert-file {{}} -key-file shop-key.pem web", "shop.pem", "", "GET /v1/", True),
    Reader(f"{_PUBLISH} -cert-file shop.pem -key-file {{}} web", "shop-key.pem", "", "GET /v1/", True),
    Reader(f"{_PUBLISH} {_ACME} -acme-ca-file {{}} web", "ca.pem", "", "GET /v1/", True),
)  # fmt: skip

ELSEWHERE = {
    "config apply", "config diff", "config export",  # in `gitops/test_saved_entries.py`, with real state
    "-host-key-file",  # in `mesh/entrance/test_entrance_command.py`
    # They pass the path to `net.trust`, which the rows with -ca-file and -client-cert cover.
    "-grpc-ca-path", "-prometheus-ca-path", "-tls-ca-file", "-tls-cert-file", "-tls-key-file",
}  # fmt: skip
NO_TEXT = {
    "kv put", "exec", "connect dial", "watch", "-snapshot", "-from-snapshot",  # bytes
    # Another program reads these.
    "-credentials-file", "-prometheus-ca-file", "-prometheus-cert-file", "-prometheus-key-file", "-ui-dir",
    # These name no input.
    "-append-filename", "-config-format", "-dir", "-log-file", "-log-rotate-bytes", "-log-rotate-max-files",
    "-output", "-owner", "-pid-file", "-token-sink-file",
}  # fmt: skip


def companions(directory: Path) -> dict[str, bytes]:
    """Returns the other files that the command lines name. A row without a text uses one of them."""
    authority = TestAuthority(directory)
    shop = authority.issue("shop", ["shop.test"])
    paths = {"shop.pem": shop.certificate, "shop-key.pem": shop.key}
    files = {name: Path(path).read_bytes() for name, path in paths.items()}
    ca = certs.create_ca()
    files |= {"ca.pem": ca.certificate, "ca-key.pem": ca.key}
    return files | {"sealed.age": pyrage.encrypt(b"opened", [_AGE.to_public()])}
