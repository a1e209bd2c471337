"""What clients and members share on the network: wire formats, name lookups, keepalive and tracing."""
