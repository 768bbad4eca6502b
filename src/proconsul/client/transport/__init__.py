"""HTTP/1.1 for both clients. `messages` and `pool` decide, and the other two modules do the I/O."""
