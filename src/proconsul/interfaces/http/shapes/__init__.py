"""The types of JSON bodies that differ from the stored structs. Their names are public in the client.

Most handlers build these bodies as dicts, to encode long lists in batches and to keep the order of Consul's
keys. The tests of the documented examples and Schemathesis refuse a response that has an undeclared key, or
lacks a field without a default.
"""
