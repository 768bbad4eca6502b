"""The packages of `make dist` under real dpkg and systemd, in a fresh Debian without a network."""

import re
import tomllib
from pathlib import Path

import pytest

from tests.e2e.bare_machines import (
    NEW,
    OLD,
    ROOT,
    SLOW_S,
    add_layer,
    install,
    package_steps,
    packages,
    repack_with_broken_runtime,
)
from tests.e2e.typed_machines import Machine, some_machines, until_seen
from tests.support import peers

__all__ = ["packages"]

pytestmark = [pytest.mark.peer, pytest.mark.timeout(800), pytest.mark.nightly]

STEPS = package_steps()
STATES = "systemctl is-active proconsul proconsul-gateway | xargs"
ENVOY_PID = "systemctl show -P MainPID proconsul-gateway"
CONTENTS = "tar -c --sort=name -C / etc/proconsul var/lib/proconsul | sha256sum"
TRUST_ON_DEBIAN = "cp company.crt /usr/local/share/ca-certificates && update-ca-certificates"
TRUST_ON_FEDORA = (
    "rm -r /etc/ssl; install -D company.crt /etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem"
)
CLIENTS = """
import http.server, ssl, sys, threading, urllib.request
import botocore.awsrequest, botocore.httpsession, requests
from proconsul.net import trust

class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()

server = http.server.HTTPSServer(("127.0.0.1", 443), Page, certfile="company.crt", keyfile="key")
threading.Thread(target=server.serve_forever, daemon=True).start()
url = "https://localhost"
for name, call in {
    "ours": lambda: urllib.request.urlopen(url, context=trust.client_context()),
    "OpenSSL's default, as for mail": lambda: urllib.request.urlopen(url),
    "alerts": lambda: requests.get(url),
    "credentials of AWS": lambda: botocore.httpsession.URLLib3Session().send(
        botocore.awsrequest.AWSRequest("GET", url).prepare()
    ),
}.items():
    try:
        call()
        assert sys.argv[1] == "trusted", name
    except Exception as error:
        assert sys.argv[1] == "refused" and "CERTIFICATE_VERIFY_FAILED" in str(error), name
"""


def test_only_the_locked_runtime_dependencies_are_installed(packages: Path) -> None:
    found = packages.glob("installed/upper/usr/lib/proconsul/site-packages/*.dist-info")
    installed = {path.stem.lower().replace("-", "==").replace("_", "-") for path in found}
    listed, locked = (
        set(re.findall(r"(?m)^\S+==\S+", path.read_text()))
        for path in (packages / "dist/requirements.txt", ROOT / "requirements.lock")
    )
    unused = {pin for pin in listed if pin.startswith("grpcio==")}  # only xds-protos requires it
    assert installed == {f"proconsul=={OLD}", *listed} - unused
    assert listed < locked
    assert not [pin for pin in listed if re.match("pytest|ruff|mkdocs|setuptools|envoy", pin)]


def test_the_pages_that_messages_name_are_installed(packages: Path) -> None:
    sources = (path for path in ROOT.glob("src/proconsul/**/*") if path.suffix in {".py", ".js"})
    named = {page for path in sources for page in re.findall(r"docs/[\w/-]+\.md", path.read_text())}
    installed = packages / "installed/upper/usr/share/doc/proconsul"
    assert "docs/how-to/snapshots.md" in named
    assert [page for page in named if not (installed / page).is_file()] == []


def test_everything_has_its_licence_and_no_path_of_the_build(packages: Path) -> None:
    prefix = packages / "installed/upper/usr/lib/proconsul"
    locked = tomllib.loads((ROOT / "packaging/runtime.lock").read_text())["linux-64"]
    assert {path.parent.name for path in prefix.glob("runtime/licenses/*/*")} == locked.keys()
    unlicensed = {
        library.name.partition("-")[0]
        for library in prefix.glob("site-packages/*.dist-info")
        if not any(re.search("(?i)licen[cs]e|copying", path.name) for path in library.rglob("*"))
    }
    assert unlicensed == {"xds_protos"}  # Its METADATA names Apache-2.0, which is our own licence.
    paths = re.compile(b"/home/conda|/tmp/tmp\\w{8}/|" + re.escape(bytes(ROOT)))
    files = [path for path in prefix.glob("[rs][ui]*/**/*") if not path.is_symlink()]
    assert [path for path in files if path.is_file() and paths.search(path.read_bytes())] == []


def test_a_failed_installation_leaves_apt_usable(tmp_path: Path, packages: Path) -> None:
    repack_with_broken_runtime(packages, tmp_path / "broken")
    script = """
        apt-get install -y /mnt/*.deb > failure 2>&1 && exit 1
        grep 'libssl.so.3' failure && grep 'this release cannot run here' failure
        apt-get remove -y jq && apt-get check
        test -z "$(dpkg --audit; ls /usr/lib/proconsul/releases)"
        apt-get install -y --reinstall /srv/*.deb && proconsul version"""
    volumes = f"{tmp_path}/broken:/mnt:ro", f"{packages}/new:/srv:ro"
    add_layer(tmp_path / "layer", script, *volumes)


def test_the_agent_restarts_only_when_an_upgrade_has_succeeded(
    tmp_path: Path, packages: Path
) -> None:
    releases = "/usr/lib/proconsul/releases"
    # The identifier stays, unless a restart is pending or has happened.
    state = "systemctl show -P InvocationID -P ActiveState -P Job proconsul"
    with some_machines(tmp_path, [1]) as [machine]:
        install([machine], packages)
        machine.types("proconsul setup -node s1", SLOW_S)
        before = machine.types(state)
        machine.types("head -c 10M new/proconsul_*.deb > cut.deb && ! dpkg -i cut.deb", SLOW_S)
        assert machine.types(state) == before
        machine.types(f"mount -o bind,ro {releases} {releases}")
        failure, _ = machine.tries(STEPS["upgrade"], SLOW_S)
        assert machine.types(state) == before
        machine.types(f"umount {releases}")
        [remedy] = re.findall(r"cannot run here.* run: (.*\S)", failure)
        machine.types(remedy, SLOW_S)
        until_seen(machine, "proconsul members -detailed", f"proconsul={NEW}", SLOW_S)


@pytest.mark.parametrize("trust", [TRUST_ON_DEBIAN, TRUST_ON_FEDORA], ids=["debian", "fedora"])
def test_all_libraries_trust_a_ca_that_the_system_gains_after_the_installation(
    tmp_path: Path, packages: Path, trust: str
) -> None:
    (tmp_path / "clients.py").write_text(CLIENTS)
    script = f"""
        ip link set lo up
        openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out company.crt -subj /CN=company \\
          -addext subjectAltName=DNS:localhost
        /usr/lib/proconsul/bin/python /mnt/clients.py refused
        {trust}
        /usr/lib/proconsul/bin/python /mnt/clients.py trusted"""
    root = Path(f"{packages}/installed/upper:{peers.debian_root()}")
    add_layer(tmp_path / "layer", script, f"{tmp_path}:/mnt:ro", root=root)


def test_auto_join_reaches_ec2_from_the_package(tmp_path: Path, packages: Path) -> None:
    """The package lacks most of botocore's models. The machine has no network, so the request fails."""
    entry = (
        "provider=aws region=mx-central-1 tag_key=a tag_value=b access_key_id=a secret_access_key=b"
    )
    script = (
        "import asyncio; from proconsul.cluster.discovery.resolver import Discover, default_providers;"
        f" asyncio.run(Discover(default_providers()).addrs('{entry} endpoint=http://127.0.0.1:1'))"
    )
    with some_machines(tmp_path, [1]) as [machine]:
        install([machine], packages)
        output = machine.types(f'/usr/lib/proconsul/bin/python -c "{script}" 2>&1 | tail -1')
    assert "discover-aws: Could not connect to the endpoint URL" in output


def test_data_survives_an_upgrade_a_removal_and_a_purge(tmp_path: Path, packages: Path) -> None:
    with some_machines(tmp_path, [1]) as [machine]:
        install([machine], packages)
        assert machine.types(STATES) == "inactive inactive"
        setup = "proconsul setup -node s1 -role server,gateway"
        machine.types(setup, SLOW_S)
        machine.types("export CONSUL_HTTP_TOKEN_FILE=/etc/proconsul/tokens/management")
        machine.types("proconsul kv put kept yes")
        assert not machine.types("find /etc/systemd -type f -name 'proconsul*'"), "hides the units"
        assert not machine.types("dpkg --verify proconsul")
        s3 = "import botocore.session as s; s.Session().create_client('s3', 'us-east-1')"
        machine.types(f'AWS_EC2_METADATA_DISABLED=true /usr/lib/proconsul/bin/python -c "{s3}"')
        machine.types("/usr/lib/proconsul/bin/python -c 'import proconsul.mesh.edge.acme.client'")
        _check_the_name_consul(machine)

        envoy = machine.types(ENVOY_PID)
        machine.types(STEPS["upgrade"], SLOW_S)
        until_seen(machine, "consul members -detailed", f"proconsul={NEW}")
        until_seen(machine, "consul kv get kept", "^yes$")
        assert machine.types(ENVOY_PID) == envoy
        _check_the_gateway_reads_no_secret(machine)

        machine.types(STEPS["remove"], SLOW_S)
        assert machine.types(STATES) == "inactive inactive"
        contents = machine.types(CONTENTS)
        assert "kept /var/lib/proconsul" in machine.types("dpkg --purge proconsul")
        assert not machine.types("find /usr /etc/systemd/system/*.wants -name '*consul*'")
        assert "proconsul" not in machine.types(
            "ip link; resolvectl; find /etc/systemd -name '*-dns*'"
        )
        machine.types(STEPS["install"], SLOW_S)
        assert machine.types(CONTENTS) == contents
        assert "Kept the files" in machine.types(setup, SLOW_S)
        assert machine.types("proconsul kv get kept") == "yes"


def _check_the_gateway_reads_no_secret(machine: Machine) -> None:
    """Ownership alone must protect them, also after an editor has left a copy that all may read."""
    until_seen(
        machine, "curl -s --unix-socket /run/proconsul-gateway/admin.sock localhost/ready", "LIVE"
    )
    secrets = "/etc/proconsul/secrets.hcl"
    machine.types(f"sed -i~ s/x/x/ {secrets} && chmod 644 {secrets}~")
    owner = machine.types(f"stat -c %U:%G /proc/$({ENVOY_PID})")
    assert owner == "proconsul-gateway:proconsul-gateway"
    assert not machine.types(
        "find /etc/proconsul /var/lib/proconsul -exec setpriv --reuid proconsul-gateway"
        " --regid $(id -g proconsul-gateway) --init-groups test -r {} ';' -print"
    )


def _check_the_name_consul(machine: Machine) -> None:
    for path in ("/usr/bin/consul", "/usr/local/bin/consul"):
        refusal, _ = machine.tries(f"echo real > {path}; {STEPS['consul']}")
        assert f"{path} is another program" in refusal
        assert machine.types(f"cat {path} && rm {path}") == "real"
    machine.types(STEPS["consul"])
    keys = r". /usr/share/bash-completion/completions/consul\nconsul kv g\t-deta\tkept\nexit\n"
    assert "ModifyIndex" in machine.types(f"printf '{keys}' | script -qc bash /dev/null")
