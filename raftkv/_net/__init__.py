"""Wire formats, DNS lookups, TCP keepalive and tracing, shared by clients and members."""
