"""Entries of API gateways in JSON that use every field, and mutations of them."""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

HEADERS = [{"Add": {"a": "b"}, "Remove": ["c"], "Set": {"d": "e"}}]
GATEWAY: dict[str, Any] = {
    "Kind": "api-gateway", "Name": "edge", "Meta": {"a": "b"},
    "Listeners": [
        {"Name": "https", "Hostname": "*.a.test", "Port": 8443, "Protocol": "HTTP", "TLS": {
            "Certificates": [{"Kind": "", "Name": "shop"}], "MinVersion": "TLSv1_2", "MaxVersion": "TLSv1_3",
            "CipherSuites": ["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]}},
        {"Name": "db", "Hostname": "", "Port": 5432, "Protocol": "tcp"}],
}  # fmt: skip
HTTP_ROUTE: dict[str, Any] = {
    "Kind": "http-route", "Name": "shop", "Hostnames": ["shop.a.test"],
    "Parents": [{"Kind": "", "Name": "edge", "SectionName": "https"}],
    "Rules": [{
        "Filters": {"Headers": HEADERS, "URLRewrite": {"Path": "/new"}},
        "Matches": [
            {"Method": "post", "Path": {"Match": "prefix", "Value": "/old"},
             "Headers": [{"Match": "suffix", "Name": "h", "Value": "v"}, {"Match": "present", "Name": "i"}],
             "Query": [{"Match": "regex", "Name": "q", "Value": "v+"}, {"Match": "present", "Name": "r"}]},
            {"Path": {"Match": "regex", "Value": "/r.*"}}],
        "Services": [{"Name": "web", "Weight": 2, "Filters": {"Headers": HEADERS}}, {"Name": "api"}]}],
}  # fmt: skip
TCP_ROUTE: dict[str, Any] = {
    "Kind": "tcp-route", "Name": "db", "Services": [{"Name": "db"}],
    "Parents": [{"Kind": "", "Name": "edge", "SectionName": "db"}],
}  # fmt: skip
JWT = {"Providers": [{"Name": "login"}]}

_STRINGS = (
    "",
    "*",
    "*.b",
    "A",
    "a..b",
    "a:1",
    "/",
    "/a/",
    "(",
    "%a%",
    "a\nb",
    "é",
    "host",
    "exact",
    "x" * 2000,
)
_NUMBERS = (-1, 0, 5432, 65536, 1 << 32)


def inline_certificate(
    key: Any = None, *extensions: x509.ExtensionType, subject: str = "CN=shop.a.test"
) -> dict[str, Any]:
    """Returns the entry `shop` with a certificate for `key`, or for a new one."""
    issuer = ec.generate_private_key(ec.SECP256R1())
    key = key or issuer
    name = x509.Name.from_rfc4514_string(subject)
    validity = datetime(2020, 1, 1, tzinfo=UTC), datetime(2120, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, *validity)
    for extension in extensions:
        builder = builder.add_extension(extension, critical=False)
    pem = serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return {
        "Kind": "inline-certificate",
        "Name": "shop",
        "Certificate": builder.sign(issuer, hashes.SHA256()).public_bytes(pem).decode(),
        "PrivateKey": private.decode(),
    }


def mutations(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yields (description, copy) for each change of one value. An entry keeps its kind and its name."""
    if isinstance(value, dict):
        for key in value if path else sorted(value.keys() - {"Kind", "Name"}):
            yield f"{path}.{key}=null", value | {key: None}
            for change, item in mutations(value[key], f"{path}.{key}"):
                yield change, value | {key: item}
    elif isinstance(value, list):
        yield f"{path}=[]", []
        yield f"{path}=twice", value * 2
        for at, original in enumerate(value):
            for change, item in mutations(original, f"{path}[{at}]"):
                yield change, [*value[:at], item, *value[at + 1 :]]
    else:
        for other in _STRINGS if isinstance(value, str) else _NUMBERS:
            yield f"{path}={other!r:.12}", other
