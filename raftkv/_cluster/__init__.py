"""What members, embedding and commands share: settings, certificates, and the rules for membership and health."""
