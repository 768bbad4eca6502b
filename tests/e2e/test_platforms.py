"""The packages without a Python, after an upgrade, from a repository, on arm64, and under RPM."""

import re
import shutil
import sys
from pathlib import Path

import pytest

from tests.e2e.bare_machines import (
    NEW,
    SLOW_S,
    add_layer,
    boot,
    build,
    install_oldest,
    package_steps,
    packages,
    previous_packages,
    run,
)
from tests.e2e.test_life_cycle import AS_NOBODY, HEAL_S, follow_readme
from tests.e2e.typed_machines import Machine, only_gateways, some_machines, until_seen
from tests.support import peers

__all__ = ["packages"]

pytestmark = [pytest.mark.peer, pytest.mark.timeout(1500), pytest.mark.nightly]

STEPS = package_steps()
AGENT_PID = "systemctl show -P MainPID proconsul"
ENVOY_PID = "systemctl show -P MainPID proconsul-gateway"
RELEASES = "/usr/lib/proconsul/releases"
SPLICER = "grep -ls 'splicer[.]main' /proc/[0-9]*/cmdline"
WITHOUT_PYTHON = "apt-get purge -y '?name(python)?installed'; rm -rf /opt/* /usr/local/bin/*"
IMPORTS = (
    "import _cffi_backend, acme.client, botocore.session, charset_normalizer, cryptography.x509,"
    " google._upb._message, libcloud.compute.providers, lmdb.cpython, msgpack._cmsgpack, msgspec, re2,"
    " pyrage, uvloop, dulwich.pack"
)
"""The extension modules, some of which have silent fallbacks, and the libraries that load late."""
SYSTEM_SPEC = """\
Name: system
Version: 1
Release: 1
Summary: Tells RPM what dpkg has installed
License: none
Provides: /bin/sh, glibc = 2.36, libgcc, libstdc++, coreutils, findutils, grep, sed, shadow-utils
%description
%files
"""


@pytest.fixture(scope="module")
def release(packages: Path) -> Path:
    """A directory with all packages, as the release workflow builds them."""
    peers.rpmbuild()
    if not (packages / "release").exists():
        build(packages / "release", "--architectures amd64 arm64 --formats deb rpm")
    return packages / "release"


def _download(directory: Path, package: str) -> None:
    """Fetches a package into `archives`, with the dependencies that the Debian root lacks."""
    root = peers.debian_root()
    for name in ("lists", "archives"):
        (directory / name / "partial").mkdir(parents=True)
    settings = {
        "Dir::Etc::sourcelist": root / "etc/apt/sources.list",
        "Dir::Etc::sourceparts": "/dev/null",
        "Dir::State::lists": directory / "lists",
        "Dir::State::status": root / "var/lib/dpkg/status",
        "Dir::State::extended_states": directory / "extended_states",
        "Dir::Cache": directory,
        "Debug::NoLocking": "true",
    }
    apt = ["apt-get", "-qq", *(f"-o{name}={value}" for name, value in settings.items())]
    run(*apt, "update")
    run(*apt, "install", "--download-only", "--no-install-recommends", package)


def _install_downloads(machine: Machine, name: str) -> None:
    archives = f"/mnt/machines/{name}/archives/*.deb"
    machine.types(f"DEBIAN_FRONTEND=noninteractive apt-get install -y {archives}", 2 * SLOW_S)


def _set_up(machine: Machine) -> None:
    machine.types("proconsul setup -node s1 -role server,gateway", SLOW_S)
    machine.types("proconsul kv put kept yes")


def _check_only_the_agent_restarts(machine: Machine, command: str) -> None:
    agent = machine.types(AGENT_PID)
    envoy = machine.types(ENVOY_PID)
    machine.types(command, SLOW_S)
    until_seen(machine, AGENT_PID, rf"^(?!(0|{agent})$)\d+$", HEAL_S)
    until_seen(machine, "proconsul kv get kept", "^yes$", HEAL_S)
    assert machine.types(ENVOY_PID) == envoy != "0"


def _check_python(machine: Machine) -> None:
    """The agent runs with the Python of its release, and there is bytecode for both."""
    release = machine.types(f"readlink {RELEASES}/current")
    until_seen(machine, f"readlink /proc/$({AGENT_PID})/exe", f"^{release}/runtime/", HEAL_S)
    machine.types(f"/usr/lib/proconsul/bin/python -Bc '{IMPORTS}'", SLOW_S)
    trace = f"{AS_NOBODY} /usr/lib/proconsul/bin/python -IBSv /usr/bin/proconsul version 2>&1"
    loaded = machine.types(f"{trace} | grep 'code object from'").splitlines()
    assert [line for line in loaded if not re.search(rf"from '{release}/.*\.pyc'", line)] == []
    assert any("/runtime/" in line for line in loaded)


@pytest.mark.parametrize("debian", ["debian", "debian-trixie"])
def test_the_readme_leads_to_a_call_on_a_debian_without_python(
    tmp_path: Path, packages: Path, debian: str
) -> None:
    root = peers.nightly_directory(debian)
    script = f"{WITHOUT_PYTHON}\ncd /mnt\n{STEPS['install']}"
    add_layer(tmp_path / "installed", script, f"{packages}/dist:/mnt/dist:ro", root=root)
    with some_machines(tmp_path, (1, 2), only_gateways((1,), (2,))) as machines:
        boot(machines, packages, tmp_path / "installed/upper", root=root)
        assert not machines[0].tries("compgen -c python")[0]
        follow_readme(machines)
        _check_python(machines[0])


def test_the_previous_package_is_upgraded_and_restored(tmp_path: Path, packages: Path) -> None:
    shutil.copytree(previous_packages(packages), tmp_path / "previous")
    with some_machines(tmp_path, [1]) as [machine]:
        boot([machine], packages, install_oldest(tmp_path / "oldest", packages))
        _set_up(machine)
        splicer = machine.types(SPLICER)
        oldest = machine.types(f"readlink {RELEASES}/current")
        _check_only_the_agent_restarts(machine, "apt-get install -y ./dist/*.deb")
        _check_python(machine)
        _check_needrestart_spares_the_envoys(machine, tmp_path)

        fallback = f"ln -sfT {oldest} {RELEASES}/current && systemctl restart proconsul"
        _check_only_the_agent_restarts(machine, fallback)
        assert machine.types(f"readlink /proc/$({AGENT_PID})/exe").startswith("/opt/python3.15/")
        _check_only_the_agent_restarts(machine, STEPS["upgrade"])
        # After a further release, the oldest stays only because the splicer runs from it.
        machine.types("/var/lib/dpkg/info/proconsul.postinst configure", SLOW_S)
        kept = machine.types(f"find {RELEASES}/* -maxdepth 0 -type d").split()
        assert (oldest in kept, len(kept)) == (True, 3)
        old = "apt-get install -y --allow-downgrades /mnt/machines/previous/*.deb"
        _check_only_the_agent_restarts(machine, old)
        assert machine.types(SPLICER) == splicer
        machine.types(STEPS["remove"], SLOW_S)
        assert not machine.types("find /usr -name '*consul*'")


def _check_needrestart_spares_the_envoys(machine: Machine, directory: Path) -> None:
    """The upgrade has replaced Envoy's file. Ubuntu runs needrestart in this mode after apt."""
    _download(directory / "needrestart", "needrestart")
    _install_downloads(machine, "needrestart")
    envoy = machine.types(ENVOY_PID)
    output = machine.types("needrestart -l -r a < /dev/null", SLOW_S)
    assert re.search(r"(?s)deferred:.*proconsul-gateway", output)
    assert machine.types(ENVOY_PID) == envoy
    machine.types("dpkg --purge needrestart")


def test_apt_installs_and_upgrades_from_a_signed_repository(
    tmp_path: Path, packages: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    """The repository has the next version already, so the build must keep what it finds there."""
    monkeypatch.setenv("GNUPGHOME", str(tmp_path))
    request.addfinalizer(lambda: run("gpgconf", "--homedir", tmp_path, "--kill", "gpg-agent"))
    run("gpg", "--batch", "--passphrase=", "--quick-generate-key", "ops@example.com")
    shutil.copytree(packages / "new", repository := tmp_path / "www")
    # The Python of Debian 12 builds the packages, too.
    python = "/usr/bin/python3" if Path("/usr/bin/pip3").exists() else sys.executable
    variables = f"APT={repository}", "KEY=ops@example.com"
    build(tmp_path / "dist", "--formats deb --bytecode", *variables, python=python)
    with some_machines(tmp_path, [1]) as [machine]:
        boot([machine], packages, root=peers.image_root())
        machine.types("rm /etc/apt/sources.list; URL=http://127.0.0.1:8000")
        machine.types("systemd-run python3 -m http.server -b 127.0.0.1 -d /mnt/machines/www")
        until_seen(machine, "curl -s $URL/InRelease", "SIGNED")
        earlier = run("dpkg-deb", "--field", *tmp_path.glob("dist/proconsul_*"), "Version").strip()
        machine.types(STEPS["channel"].replace("-y proconsul", f"-y proconsul={earlier}"), SLOW_S)
        _set_up(machine)
        _check_only_the_agent_restarts(machine, "apt-get upgrade -y")
        assert f"proconsul v{NEW}," in machine.types("proconsul version")

        index = repository / "InRelease"
        index.write_text(index.read_text().replace("Origin: proconsul", "Origin: other"))
        output, status = machine.tries("rm -r /var/lib/apt/lists; apt-get update")
        assert (status, "is not signed" in output) == (100, True)


def test_the_arm64_package_serves_a_key_and_configures_envoy_under_qemu(
    tmp_path: Path, release: Path
) -> None:
    root = peers.nightly_directory("debian-trixie-arm64")
    # The default CPU has pointer authentication, which is very slow to emulate.
    qemu = f"{peers.qemu_arm64()} -cpu neoverse-n1 -L {root}"
    for package in release.glob("*_arm64.deb"):
        run("dpkg-deb", "--extract", package, tmp_path)
    # Without a binfmt handler, each program has to be started through QEMU, and so outside of its root.
    prefix = tmp_path / "usr/lib/proconsul"
    (envoy := tmp_path / "envoy").write_text(f'#!/bin/sh\nexec {qemu} {prefix}/bin/envoy "$@"\n')
    envoy.chmod(0o755)
    python = f"PYTHONPATH={prefix}/site-packages {qemu} {prefix}/runtime/bin/python"
    proconsul = f"{python} -m proconsul"
    with some_machines(tmp_path, [1]) as [machine]:
        assert "aarch64" in machine.types(f"{python} -c '{IMPORTS}; print(uvloop.loop)'", SLOW_S)
        machine.types(f"{proconsul} agent -dev &> agent.log &")
        until_seen(machine, "curl -s localhost:8500/v1/status/leader", ":8300", 2 * SLOW_S)
        machine.types(f"{proconsul} kv put greeting hello", SLOW_S)
        assert machine.types("curl -s localhost:8500/v1/kv/greeting?raw") == "hello"
        gateway = f"-gateway mesh -register -address 127.0.0.1:8443 -envoy-binary {envoy}"
        machine.types(f"{proconsul} connect envoy {gateway} &> envoy.log &")
        until_seen(machine, "curl -s localhost:19000/{ready,listeners}", "LIVE.*:8443", 2 * SLOW_S)


def test_rpm_installs_replaces_and_erases_the_packages(
    tmp_path: Path, release: Path, packages: Path
) -> None:
    """RPM runs on Debian, so this covers neither the names of the dependencies nor SELinux."""
    (spec := tmp_path / "system.spec").write_text(SYSTEM_SPEC)
    run(peers.rpmbuild(), "-bb", f"--define=_topdir {tmp_path}", spec)
    shutil.copytree(release, tmp_path / "new", ignore=shutil.ignore_patterns("*.deb", "*aarch64*"))
    _download(tmp_path / "rpm", "rpm")
    with some_machines(tmp_path, [1]) as [machine]:
        boot([machine], packages)
        _install_downloads(machine, "rpm")
        machine.types('cd /mnt/machines; rpm() { command rpm --force-debian "$@" < /dev/null; }')
        machine.types("rpm -U RPMS/*/system-*", SLOW_S)
        machine.types("rpm -U new/*.rpm", SLOW_S)
        _set_up(machine)
        _check_only_the_agent_restarts(machine, "rpm --reinstall new/*.rpm")
        assert machine.types("consul kv get kept") == "yes"
        machine.types("rpm --verify proconsul{,-envoy,-consul}", SLOW_S)
        _check_python(machine)

        assert "kept /var/lib/proconsul" in machine.types(
            "rpm -e proconsul{,-envoy,-consul}", SLOW_S
        )
        assert machine.types(AGENT_PID) == machine.types(ENVOY_PID) == "0"
        assert not machine.types("find /usr /etc/systemd/system/*.wants -name '*consul*'")
