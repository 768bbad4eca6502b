"""Orders and renews the public certificates of API gateways by ACME (RFC 8555, docs/design/calls.md).

If each gateway ordered its own, a challenge could reach another gateway, and Let's Encrypt issues only five
equal certificates in a week. DNS-01 would need a client and credentials for each provider of DNS.

A thief of the account's key gets certificates until the account is replaced. A backend behind a managed
hostname cannot respond to challenges of its own.

Even after the account is replaced, the CA may remember its validations for 30 days, and issue certificates to
that thief.
"""
