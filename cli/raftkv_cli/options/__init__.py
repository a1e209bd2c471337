"""The input of commands: options, arguments, passwords and files of settings."""
