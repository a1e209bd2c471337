"""Member settings, TLS, and the rules for membership and health, shared by the server, embedded members and the CLI."""
