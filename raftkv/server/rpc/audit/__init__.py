"""Audit lines: who changed what, and whose requests were denied. The member that gets a request writes its lines.

interceptor   observes the handlers that change something
awaited       its part for coroutines
facts         what a line may say about a request: never a value, a password or a token
log           which lines go to the member's log and which to the file; summaries of floods
file          the thread that appends to --audit-log
"""
