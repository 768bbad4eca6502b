"""Compares real calls with `intention check`, `mesh why` and `federation what-if` in generated cases.

The calls are the oracle, so nothing here knows a rule of precedence or of routing. `cases` draws the rules,
the settings and a failure, and `comparison` plays them on a deployment. That is `simulated`, whose model of
Envoy follows the agents' resources, or one with real Envoys in `tests/e2e/test_diagnoses_agree.py`.
"""
