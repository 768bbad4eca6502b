"""The line about a failed request; what real Consul prints of the same requests."""

import time

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.interfaces.http.request_log import failed_request, shown_url
from proconsul.net.http.message import Request
from tests.support.durations import assert_brief


def test_line_is_consuls() -> None:
    request = Request("GET", b"/v1/health/service/x?dc=nope&token=abcd", ("127.0.0.1", 5985))
    assert failed_request(request, "No path to datacenter") == (
        "Request error: method=GET url=/v1/health/service/x?dc=nope&token=<hidden>"
        ' from=127.0.0.1:5985 error="No path to datacenter"'
    )
    assert failed_request(Request("GET", b"/v1/x", ("", 0)), "EOF") == (
        "Request error: method=GET url=/v1/x from=@ error=EOF"
    )
    assert " from=[::1]:7 " in failed_request(Request("GET", b"/", ("::1", 7)), "EOF")


@pytest.mark.parametrize(
    ("target", "shown"),
    [
        (b"/v1/kv/a%2Fb?dc=nope&x=1#f", "/v1/kv/a%2Fb?dc=nope&x=1"),
        (b"/v1/x%20y%22z?a=%22b%22&tag=a%20b", "/v1/x%20y%22z?a=%22b%22&tag=a%20b"),
        (b"/v1/catalog/nodes?dc=no'pe", "/v1/catalog/nodes?dc=no'pe"),
        (b"/v1/kv/abcd/x?token=abcd", "/v1/kv/<hidden>/x?token=<hidden>"),
        (b"/v1/x?token=", "/v1/x?token=<hidden>"),
        (b"/v1/x?token=h&q=h", "/v1/x?token=<hidden>&q=<hidden>"),
        (b"/v1/x?token=abc&token=abcd", "/v1/x?token=<hidden>&token=<hidden>"),
        (b"/v1/x?%74oken=%61bcd&q=abcd", "/v1/x?%74oken=<hidden>&q=<hidden>"),
        (b"/v1/acl/destroy/s3cret?token=s3cret&x=1", "/v1/acl/destroy/<hidden>?token=<hidden>&x=1"),
        (b"/v1/acl/info/s3cret/more", "/v1/acl/info/<hidden>"),
        (b"http://h/v1/acl/destroy/s3cret", "http://h/v1/acl/destroy/<hidden>"),
        (b"HTTP://me:s3@cret@h/v1/kv/a@b", "HTTP://<hidden>@h/v1/kv/a@b"),
        (b"/v1/kv/http://a@b", "/v1/kv/http://a@b"),
        (b"/v1/acl/%63lone/s3cret?x=1", "<hidden>?x=1"),
        (b"/v1/x?a=1?token=s3cret", "/v1/x?a=<hidden>"),
        (b"/v1/x?tag=token&x=1", "/v1/x?tag=token&x=1"),
        (b"/v1/x?token=s3?cret", "/v1/x?token=<hidden>"),
        (b"/v1/x?token%3Ds3cret&x=1", "/v1/x?<hidden>&x=1"),
        (b"/v1/acl/list", "/v1/acl/list"),
        (b"/v1/acl/token/s3cret?x=1", "/v1/acl/token/<hidden>?x=1"),
        (b"/v1/acl/token/self", "/v1/acl/token/self"),
        (b"/v1/kv/a%3Ftoken=s3cret", "/v1/kv/a%3Ftoken=<hidden>"),
        (b"/v1/kv/a%3FToken%3Ds3cret?x=1", "<hidden>?x=1"),
        (b"/v1/kv/a&token=s3cret", "/v1/kv/a&token=<hidden>"),
        (b"/v1/kv/token/a", "/v1/kv/token/a"),
        (b"/v1/x?Token=abcd", "/v1/x?Token=<hidden>"),
        (b"/v1/x?TOKEN=abcd&q=abcd", "/v1/x?TOKEN=<hidden>&q=<hidden>"),
        (b"/v1/x?X-Consul-Token=abcd", "/v1/x?X-Consul-Token=<hidden>"),
        (b"/v1/x?%54oken=abcd", "/v1/x?%54oken=<hidden>"),
        (b"/v1/x?secretid=abcd&policy=p", "/v1/x?secretid=<hidden>&policy=p"),
        (b"/v1/kv/n9?" + b"&".join(b"token=n%d" % n for n in range(9)), "<hidden>"),
    ],
)
def test_secrets_are_hidden(target: bytes, shown: str) -> None:
    assert shown_url(target) == shown


@pytest.mark.parametrize(
    "header", [(b"x-consul-token", b"s3cret"), (b"authorization", b"Bearer s3cret")]
)
def test_a_token_of_a_header_is_hidden_in_the_url_and_in_the_error(
    header: tuple[bytes, bytes],
) -> None:
    request = Request("GET", b"/v1/acl/token/s3cret", ("127.0.0.1", 5985))
    request.headers = dict([header])
    assert failed_request(request, "no token s3cret") == (
        "Request error: method=GET url=/v1/acl/token/<hidden> from=127.0.0.1:5985"
        ' error="no token <hidden>"'
    )


def test_a_line_about_thousands_of_tokens_is_soon_written() -> None:
    """Each was looked for in the whole line: 13 s for a URL of 60 KB, and nobody served meanwhile."""
    tokens = b"&".join(b"token=%d" % number for number in range(5000))
    request = Request("GET", b"/v1/kv/x?" + tokens, ("127.0.0.1", 5985))
    request.headers = {b"authorization": b"Bearer " + b" ".join(b"%d" % n for n in range(5000))}

    def writing() -> float:
        began = time.thread_time()
        assert "url=<hidden> " in failed_request(request, "Permission denied")
        return time.thread_time() - began

    assert_brief(writing, 0.1)


@given(before=st.binary(max_size=20), after=st.binary(max_size=20))
@settings(max_examples=200)
def test_nothing_gives_a_token_away(before: bytes, after: bytes) -> None:
    secret = "5eC-reT"
    path = b"/v1/kv/" + before.replace(b"#", b"").replace(b" ", b"")
    shown = shown_url(path.replace(b"?", b"") + b"?token=" + secret.encode() + b"&" + after)
    assert secret not in shown


def test_a_url_with_thousands_of_escapes_is_not_searched_but_hidden() -> None:
    assert shown_url(b"/v1/catalog/nodes?filter=" + b"%28" * 2000) == "<hidden>"


def test_a_very_long_url_is_not_searched_but_hidden() -> None:
    assert shown_url(b"/v1/kv/" + b"a" * 5000) == "<hidden>"
