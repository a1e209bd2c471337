"""What a process needs from its machine: time, memory, files, log lines, and the text of settings."""
