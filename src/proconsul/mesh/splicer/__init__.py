"""The splicer: a gateway's helper process, which joins calls to connections that a site has dialled.

Every mesh gateway runs one, so this package imports no third-party library.

It also leads its gateway's connections through an HTTP proxy.

It is not part of the agent, whose restarts would then be in the path of calls. An idle splicer takes 22 MB.

The reverse tunnels of Envoy 1.40 do not suffice. All calls share one TCP connection, so one lost packet
delays them all, and an outage of 10 s cuts them. They drop TLS after the greeting, and only one worker can
use a tunnel. When the called side closes, Envoy drops the data that flow control holds back
(https://github.com/envoyproxy/envoy/issues/28329), and a window that mitigates this takes 16 MiB for each
slow reader.

frp and rathole bring their own port, keys and revocation. WireGuard also needs UDP, and in user space it took
seven times the CPU.

See docs/design/tunnels.md.
"""
