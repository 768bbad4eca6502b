"""Which certificates the real Envoy of an API gateway shows, while entries and files change."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import Worlds
from tests.e2e.edge_site import GATEWAY, HTTP_PORT, HTTPS_PORT, EdgeSite, listener, running_edge

pytestmark = [pytest.mark.peer, pytest.mark.nightly]


@pytest.fixture(scope="module")
def edge(worlds: Worlds, tmp_path_factory: pytest.TempPathFactory) -> Iterator[EdgeSite]:
    """It has no routes, so a verified handshake leads to status 404."""
    with running_edge(worlds, tmp_path_factory.mktemp("edge")) as edge:
        yield edge


def mount(edge: EdgeSite, folder: Path, host: str) -> None:
    """Replaces `tls.crt` and `tls.key` as the kubelet does."""
    files = edge.authority.issue(host, [host])
    (folder / host).mkdir()
    for name, source in (("tls.crt", files.certificate), ("tls.key", files.key)):
        shutil.copy(source, folder / host / name)
        if not (folder / name).is_symlink():
            (folder / name).symlink_to(f"..data/{name}")
    (folder / "..new").symlink_to(host)
    (folder / "..new").rename(folder / "..data")


def in_folder(edge: EdgeSite, folder: Path) -> dict[str, str]:
    paths = {"Certificate": str(folder / "tls.crt"), "PrivateKey": str(folder / "tls.key")}
    edge.configure("file-system-certificate", folder.name, **paths)
    return {"Kind": "file-system-certificate", "Name": folder.name}


def test_files_may_appear_late_and_rotate(edge: EdgeSite, tmp_path: Path) -> None:
    present = edge.file_certificate("present", "present.test")
    edge.listen(listener("https", HTTPS_PORT, in_folder(edge, tmp_path), present))
    edge.wait_for(404, "https://present.test/")
    for host in ("first.test", "second.test"):
        mount(edge, tmp_path, host)
        edge.wait_for(404, f"https://{host}/")
    edge.authority.issue("present", ["overwritten.test"])
    edge.wait_for(404, "https://overwritten.test/")


def test_a_malformed_file_affects_only_its_own_names(edge: EdgeSite, tmp_path: Path) -> None:
    mount(edge, tmp_path, "broken.test")
    (tmp_path / "tls.crt").write_text("nothing")
    shown = [in_folder(edge, tmp_path), edge.certificate("inline", "inline.test")]
    edge.listen(listener("https", HTTPS_PORT, *shown))
    edge.wait_for(404, "https://inline.test/")
    shown.append(edge.certificate("later", "later.test"))
    edge.listen(listener("https", HTTPS_PORT, *shown))
    edge.wait_for(404, "https://later.test/")
    shown.append(edge.file_certificate("zgood", "good.test"))
    edge.listen(listener("https", HTTPS_PORT, *shown))
    edge.wait_for(404, "https://good.test/")
    mount(edge, tmp_path, "mended.test")
    edge.wait_for(404, "https://mended.test/")


def test_listeners_on_one_port_have_their_own_versions(edge: EdgeSite) -> None:
    wildcard = edge.certificate("wildcard", "*.shop.test")
    old = {"Certificates": [wildcard], "MaxVersion": "TLSv1_2"}
    edge.listen(
        listener("all", HTTPS_PORT, wildcard),
        listener("old", HTTPS_PORT, Hostname="old.shop.test", TLS=old),
    )
    edge.wait_for(404, "https://new.shop.test/")
    for host, version in (("new", "TLSv1.3"), ("old", "TLSv1.2")):
        with closing(edge.connect(f"https://{host}.shop.test/")) as connection:
            assert connection.sock.version() == version


def test_a_listener_without_its_certificate_closes_alone(edge: EdgeSite) -> None:
    only = edge.certificate("only", "only.test")
    edge.listen(listener("http", HTTP_PORT), listener("https", HTTPS_PORT, only))
    edge.wait_for(404, "https://only.test/")
    edge.delete("inline-certificate", "only")
    until(lambda: list(edge.admin.stats("total_listeners_draining").values()), accept=equals([1]))
    with pytest.raises(ConnectionError):
        edge.request(f"http://only.test:{HTTPS_PORT}/")
    assert edge.request("http://only.test/").status == 404


def test_a_policy_redirects_all_but_what_a_trusted_proxy_has_decrypted(edge: EdgeSite) -> None:
    edge.listen(listener("http", HTTP_PORT))
    policy = {"RedirectToHTTPS": "always", "TrustedProxies": ["127.0.9.1"]}
    edge.configure("gateway-policy", GATEWAY, **policy)
    claim = {"x-forwarded-proto": "https"}
    reply = edge.wait_for(308, "http://a.test/x", headers=claim)
    assert reply.headers["location"] == "https://a.test/x"
    assert edge.request(f"http://a.test:{HTTP_PORT}/").headers["location"] == "https://a.test:443/"
    edge.wait_for(404, "http://a.test/x", headers=claim, source="127.0.9.1")
    edge.delete("gateway-policy", GATEWAY)
