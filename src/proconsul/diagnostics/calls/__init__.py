"""Evaluates calls for `mesh why`, the path test, what-if and the findings.

`evaluator` applies the model in `domain/mesh/call` to one of two sources of facts. `facts` asks the servers
lazily about one call, and `situation` has whole datacenters. The other modules find the calls, measure them,
and put the results into words.
"""
