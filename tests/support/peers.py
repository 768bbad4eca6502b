"""Finds the programs that tests run against. If one is missing, the test is skipped or fails.

It fails if `PROCONSUL_REQUIRE_PEERS` is set. `.ci/run` sets it unless the registry of the programs is
unreachable, so that a green run means that nothing was left out.
"""

import os
import shutil
from pathlib import Path

import pytest

from proconsul.dev import netns
from proconsul.dev.spec import WorldError
from proconsul.testing import binaries
from proconsul.testing.binaries import locations, missing

_AXE = Path(".peers/console-tools/node_modules/axe-core/axe.min.js")
_PROMETHEUS = Path(".peers/root/usr/bin/prometheus")
_CONDA = Path(".peers/conda")
_DAEMONS = Path(".peers/daemons")
_PROGRAMS = Path(".peers/programs")

consul = binaries.consul
current_consul = binaries.current_consul
envoy = binaries.envoy


def programs() -> Path:
    """Returns the directory of scripts/get-programs, with programs that people use with Consul."""
    for path in locations(_PROGRAMS):
        if (path / ".stamp").exists():
            return path
    return missing("no programs in .peers: run scripts/get-programs")


def prometheus() -> str:
    """Returns the path of a Prometheus with service discovery for Consul, which Debian 12's lacks."""
    for path in locations(_PROMETHEUS):
        if os.access(path, os.X_OK):
            return str(path)
    return missing("no prometheus in .peers: run scripts/get-programs")


def prometheus_with_http2() -> str:
    """Returns the path of a later Prometheus, whose service discovery speaks HTTP/2."""
    return str(_from_conda("bin/prometheus"))


def nomad() -> str:
    """Returns the path of Nomad."""
    return str(_from_conda("bin/nomad"))


def seaweedfs() -> str:
    """Returns the path of SeaweedFS, which has an S3 server."""
    return str(_from_conda("bin/weed"))


def cni_plugins() -> Path:
    """Returns the directory of the programs with which Nomad builds its bridge network."""
    path = Path("/usr/lib/cni")
    if not (path / "bridge").exists():
        missing("no CNI plugins: apt-get install containernetworking-plugins")
    return path


def vault() -> str:
    """Returns the path of Vault."""
    return str(_from_conda("bin/vault"))


def terraform() -> str:
    """Returns the path of Terraform."""
    return str(_from_conda("bin/terraform"))


def terraform_plugins() -> Path:
    """Returns the directory for `terraform init -plugin-dir`, which has the provider for Consul."""
    return _from_conda("plugins")


def actionlint() -> str:
    """Returns the path of the linter for GitHub's workflows."""
    return str(_from_conda("bin/actionlint"))


def shellcheck() -> str:
    """Returns the path of the linter for shell scripts."""
    return str(_from_conda("bin/shellcheck"))


def docker_compose() -> str:
    """Returns the path of Docker Compose, which can validate its files without an engine."""
    return str(_from_conda("bin/docker-compose"))


def debian_root() -> Path:
    """Returns the root directory of a minimal Debian, which must not be changed."""
    for path in locations(Path(".peers/debian")):
        if path.exists():
            return path
    return missing("no Debian in .peers: run scripts/get-peers as root")


def debian_packages() -> Path:
    """Returns further packages for `debian_root`, in `hub`, `shop`, `ufw`, `putty` and `snmp`."""
    found = next(filter(Path.exists, locations(Path(".peers/debian-packages"))), None)
    return found or missing("no debian-packages in .peers: run scripts/get-peers as root")


def image_root() -> Path:
    """Returns Debian 13, the base of the image, or `debian_root` until `make test-all` has fetched it."""
    return next(filter(Path.exists, locations(Path(".peers/debian-trixie"))), None) or debian_root()


def nightly_directory(name: str) -> Path:
    """Returns what only `make test-all` installs, such as "debian-trixie"."""
    found = next(filter(Path.exists, locations(Path(".peers", name))), None)
    return found or missing(f"no {name} in .peers: run scripts/get-peers --nightly as root")


def gunicorn() -> Path:
    """Returns the directory of gunicorn's package, which only `make test-all` installs."""
    return nightly_directory("applications") / "lib/python3.11/site-packages/gunicorn"


def nft() -> str:
    """Returns the path of the program of nftables."""
    return shutil.which("nft") or missing("no nft: apt-get install nftables")


def rpmbuild() -> str:
    """Returns the path of the program that builds RPM packages."""
    return shutil.which("rpmbuild") or missing("no rpmbuild: apt-get install rpm")


def qemu_arm64() -> str:
    """Returns the path of QEMU's user-mode emulator for arm64."""
    return shutil.which("qemu-aarch64") or missing(
        "no qemu-aarch64: run scripts/get-peers --nightly"
    )


def etcd() -> str:
    """Returns the path of etcd, which only `make test-all` installs."""
    return str(_from_conda("bin/etcd"))


def kube_apiserver() -> str:
    """Returns the path of Kubernetes' API server, which only `make test-all` installs."""
    return str(_from_conda("bin/kube-apiserver"))


def node() -> str:
    """Returns the path of Node.js."""
    return shutil.which("node") or missing("no node: apt-get install nodejs")


def go() -> str:
    """Returns the path of Go, which reads profiles and builds programs with Consul's client."""
    return shutil.which("go") or missing("no go: install Go 1.27")


def maven() -> str:
    """Returns the path of Maven, which needs a JDK of version 17 or later."""
    return shutil.which("mvn") or missing("no mvn: apt-get install maven default-jdk-headless")


def keycloak() -> Path:
    """Returns the directory of Keycloak, which needs Java 17 or later."""
    for path in locations(Path(".peers/keycloak")):
        for home in path.glob("keycloak-*"):
            return home
    return missing("no keycloak in .peers: run scripts/get-peers --nightly")


def chromium() -> str:
    """Returns the path of the browser."""
    return shutil.which("chromium") or missing("no chromium: apt-get install chromium")


def mbpoll() -> str:
    """Returns the path of a Modbus client."""
    return shutil.which("mbpoll") or missing("no mbpoll: apt-get install mbpoll")


def axe() -> Path:
    """Returns the script that checks whether a page is accessible."""
    for path in locations(_AXE):
        if path.exists():
            return path
    return missing("no axe in .peers: run scripts/get-console-tools")


def postgresql() -> Path:
    """Returns the directory of PostgreSQL's programs, from Debian's package or from the path."""
    for root in (*locations(_DAEMONS), Path("/")):
        for initdb in root.glob("usr/lib/postgresql/*/bin/initdb"):
            return initdb.parent
    return Path(_daemon("bin/initdb")).parent


def serf() -> str:
    """Returns the path of Debian's Serf."""
    return _daemon("bin/serf")


def pebble() -> str:
    """Returns the path of Pebble, a CA for tests of ACME."""
    return _daemon("bin/pebble")


def promtool() -> str:
    """Returns the path of the program that evaluates rules for Prometheus."""
    return _daemon("bin/promtool")


def nginx() -> str:
    """Returns the path of the web server."""
    return _daemon("sbin/nginx")


def haproxy() -> str:
    """Returns the path of the load balancer."""
    return _daemon("sbin/haproxy")


def squid() -> str:
    """Returns the path of the HTTP proxy."""
    return _daemon("sbin/squid")


def unbound() -> str:
    """Returns the path of the resolver Unbound."""
    return _daemon("sbin/unbound")


def snmpget() -> str:
    """Returns the path of Net-SNMP's client."""
    return _daemon("bin/snmpget")


def snmpd() -> str:
    """Returns the path of Net-SNMP's agent."""
    return _daemon("sbin/snmpd")


def namespaces() -> None:
    """Skips or fails the test if network namespaces are not available."""
    try:
        netns.check_available()
    except WorldError as error:
        if os.environ.get("CI"):
            pytest.fail(str(error))
        pytest.skip(str(error))


def _daemon(path: str) -> str:
    """Returns a program that scripts/get-daemons has unpacked below `usr`, or else the machine's own."""
    for unpacked in locations(_DAEMONS / "usr" / path):
        if unpacked.exists():
            return str(unpacked)
    name = Path(path).name
    return shutil.which(name) or missing(f"no {name}: run scripts/get-daemons")


def _from_conda(name: str) -> Path:
    """Returns a file of scripts/get-conda-programs. Without micromamba, it is never required."""
    for path in locations(_CONDA / name):
        if path.exists():
            return path
    if not shutil.which("micromamba"):
        pytest.skip(f"no {_CONDA / name}, and no micromamba to install it from conda-forge")
    return missing(f"no {_CONDA / name}: run scripts/get-conda-programs --nightly")
