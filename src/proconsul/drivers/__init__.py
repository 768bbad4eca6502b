"""Wraps sockets, TLS, files, LMDB, clocks and threads. The folders below this one do no I/O."""
