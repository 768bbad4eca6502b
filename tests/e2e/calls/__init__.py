"""The generated test of what events cost calls. docs/explanation/calls.md has its results.

plan          the dimensions, and which event runs in which world
deployment    the datacenters, services and proxies
application   the called program, which keeps a ledger
traffic       numbered requests on every path, by the `clients` of every protocol
events        what happens meanwhile, with `outages` and `config_changes`
trial         one event under traffic
verdict       the counters and the promises
page          the tables of the documentation
"""
