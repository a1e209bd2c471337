"""The `raftkv` command: the table of its subcommands, and error handling.

An error is printed as one line on stderr, with a traceback only if `--debug` is given.
"""

import os
import traceback

import click
from click.shell_completion import shell_complete

from raftkv import __version__
from raftkv.errors import ConfigError, RaftKVError
from raftkv_cli.command import LazyCommand, LazyGroup
from raftkv_cli.commands.version import VERSION_TEXT

FAILED = 1
USAGE = 2
COMPLETION_VARIABLE = "_RAFTKV_COMPLETE"

SECTIONS = {
    "Keys": {
        "get": LazyCommand("raftkv_cli.commands.key_value:get", "Read a key or a range of keys."),
        "ls": LazyCommand("raftkv_cli.commands.ls:ls", "List one level of keys, with the number of keys in each directory."),
        "put": LazyCommand("raftkv_cli.commands.key_value:put", "Write a key."),
        "del": LazyCommand("raftkv_cli.commands.key_value:delete", "Remove a key or a range of keys."),
        "txn": LazyCommand("raftkv_cli.commands.transaction:txn", "Execute several operations as one transaction."),
        "watch": LazyCommand("raftkv_cli.commands.watch:watch", "Print changes of keys, until Ctrl-C."),
        "history": LazyCommand("raftkv_cli.commands.history:history", "Show the earlier versions of a key."),
        "find": LazyCommand("raftkv_cli.commands.find:find", "Search the names or values of keys."),
        "export": LazyCommand("raftkv_cli.commands.transfer:export", "Write the keys of a prefix as JSON Lines."),
        "import": LazyCommand("raftkv_cli.commands.transfer:import_", "Write the keys of a file to the cluster."),
        "lease": LazyCommand("raftkv_cli.commands.lease:lease", "Grant, show, renew and revoke leases."),
        "compact": LazyCommand("raftkv_cli.commands.key_value:compact", "Discard the history before a revision."),
        "compaction": LazyCommand(
            "raftkv_cli.commands.key_value:compact", "Discard the history before a revision.", hidden=True
        ),
    },
    "Locks and elections": {
        "lock": LazyCommand(
            "raftkv_cli.commands.lock:lock", "Acquire a lock, and hold it while a program runs or until Ctrl-C."
        ),
        "elect": LazyCommand(
            "raftkv_cli.commands.lock:elect", "Campaign for leadership, and lead while a program runs or until Ctrl-C."
        ),
        "locks": LazyCommand(
            "raftkv_cli.commands.locks:locks", "List the locks, elections, semaphores, parties and queues that are in use."
        ),
        "describe": LazyCommand(
            "raftkv_cli.commands.locks:describe", "Show the clients of a lock, election or party, or the items of a queue."
        ),
        "hand-over": LazyCommand(
            "raftkv_cli.commands.interventions:hand_over", "Make a leader or the holder of a lock stop its work and release."
        ),
        "queue": LazyCommand("raftkv_cli.commands.queue:queue", "List queues, and show, add and remove their items."),
        "requeue": LazyCommand("raftkv_cli.commands.interventions:requeue", "Put dead letters back into their queue."),
    },
    "Training jobs": {
        "job": LazyCommand("raftkv_cli.commands.job:job", "Show, close and reopen training jobs, and exclude nodes."),
        "barrier": LazyCommand("raftkv_cli.commands.barrier:barrier", "Wait until all nodes of a job are at the same point."),
        "checkpoint": LazyCommand("raftkv_cli.commands.checkpoint:checkpoint", "List and discard the checkpoints of a job."),
        "store": LazyCommand("raftkv_cli.commands.store:store", "Serve TCPStore, PyTorch's key-value store, from the cluster."),
        "lighthouse": LazyCommand("raftkv_cli.commands.lighthouse:lighthouse", "Serve torchft's lighthouse from the cluster."),
    },
    "Running members": {
        "dev": LazyCommand("raftkv_cli.commands.dev:dev", "Run a small cluster on this machine."),
        "serve": LazyCommand("raftkv_cli.commands.serve:serve", "Run one member of a cluster."),
        "cert": LazyCommand("raftkv_cli.commands.cert:cert", "Create, renew and revoke certificates."),
    },
    "Inspecting a cluster": {
        "status": LazyCommand("raftkv_cli.commands.endpoint:status", "Show the state of each endpoint."),
        "endpoint": LazyCommand("raftkv_cli.commands.endpoint:endpoint", "Show status and health of single endpoints."),
        "doctor": LazyCommand("raftkv_cli.commands.doctor:doctor", "Check the cluster for problems, and advise what to do."),
        "top": LazyCommand(
            "raftkv_cli.commands.top:top", "Show members, request rates, elections and jobs live, until q or Ctrl-C."
        ),
        "du": LazyCommand("raftkv_cli.commands.du:du", "Show which keys use the space, including their old versions."),
        "client": LazyCommand("raftkv_cli.commands.client:client", "List the connected clients."),
        "check": LazyCommand("raftkv_cli.commands.check:check", "Test the performance of the cluster by writing to it."),
        "log": LazyCommand("raftkv_cli.commands.log:log", "Print the Raft log of a stopped member."),
    },
    "Maintaining a cluster": {
        "member": LazyCommand("raftkv_cli.commands.member:member", "List and change the members of the cluster."),
        "move-leader": LazyCommand("raftkv_cli.commands.maintenance:move_leader", "Transfer leadership to another member."),
        "snapshot": LazyCommand(
            "raftkv_cli.commands.snapshot:snapshot", "Save the data to a file, check it, or create a new cluster from it."
        ),
        "defrag": LazyCommand("raftkv_cli.commands.maintenance:defrag", "Free the disk space of deleted data."),
        "alarm": LazyCommand("raftkv_cli.commands.maintenance:alarm", "List and clear alarms."),
        "migrate": LazyCommand(
            "raftkv_cli.commands.migrate:migrate",
            "Copy a live etcd cluster to this one, and follow its changes until the cut-over.",
        ),
        "downgrade": LazyCommand(
            "raftkv_cli.commands.maintenance:downgrade", "Set or clear etcd's downgrade flag; nothing is downgraded."
        ),
    },
    "Users and limits": {
        "auth": LazyCommand("raftkv_cli.commands.auth:auth", "Enable and disable authentication."),
        "user": LazyCommand("raftkv_cli.commands.user:user", "Manage users and their roles."),
        "role": LazyCommand("raftkv_cli.commands.role:role", "Manage roles and their permissions."),
        "quota": LazyCommand("raftkv_cli.commands.quota:quota", "Limit the size, watches and request rate of prefixes."),
    },
    "Other commands": {
        "completion": LazyCommand("raftkv_cli.commands.completion:completion", "Print a completion script for a shell."),
        "version": LazyCommand("raftkv_cli.commands.version:version", "Print the version."),
    },
}
"""In the order of `--help`. Each summary equals the first line of the command's own help, which a test checks."""
COMMANDS = {name: command for section in SECTIONS.values() for name, command in section.items()}


@click.group(
    cls=LazyGroup,
    table=COMMANDS,
    sections=SECTIONS,
    context_settings={"max_content_width": 100, "help_option_names": ["-h", "--help"]},
    examples="""
    raftkv put /jobs/7/state running
    raftkv get /jobs/ --prefix
    raftkv --endpoints 10.0.0.1:2379,10.0.0.2:2379 status -w table
    """,
)
@click.version_option(__version__, message=VERSION_TEXT)
def raftkv() -> None:
    """Talk to a raftkv or etcd cluster, or run a raftkv member.

    Global options may precede or follow the command. Each can also be set in the environment: --write-out as RAFTKV_WRITE_OUT or
    ETCDCTL_WRITE_OUT, an option of one command as RAFTKV_<COMMAND>_<OPTION>.
    """


def invoke(arguments: list[str]) -> int:
    """Runs one command line and returns its exit code. The caller handles Ctrl-C and a broken pipe."""
    if instruction := os.environ.get(COMPLETION_VARIABLE):
        return shell_complete(raftkv, {}, "raftkv", COMPLETION_VARIABLE, instruction)
    debug = "--debug" in arguments or bool(os.environ.get("RAFTKV_DEBUG"))
    try:
        return _invoke(arguments)
    except BrokenPipeError:
        raise
    except Exception as error:  # noqa: BLE001 - operators should not see tracebacks of internal errors, either
        while isinstance(error, ExceptionGroup):  # the first task that failed has cancelled the others
            error = error.exceptions[0]
        if debug:
            traceback.print_exception(error)
        text, code = _describe_error(error)
        from raftkv_cli.formats.terminal import echo

        echo(f"Error: {' '.join(text.split())}", err=True)
        return code


def _invoke(arguments: list[str]) -> int:
    try:
        with raftkv.make_context("raftkv", arguments, auto_envvar_prefix="RAFTKV") as context:
            raftkv.invoke(context)
    except click.exceptions.Exit as done:
        return done.exit_code
    except click.Abort as abort:  # Ctrl-C or end of input at a prompt
        raise KeyboardInterrupt from abort
    return 0


def _describe_error(error: Exception) -> tuple[str, int]:
    """Returns the text for an error, and the exit code."""
    match error:
        case click.ClickException():
            return error.format_message(), error.exit_code
        case ConfigError():
            return str(error), USAGE
        case RaftKVError():
            from raftkv.client.transport.exchange import LIMIT_ADVICE  # it names an argument of the Python client

            return str(error).replace(LIMIT_ADVICE, "") or type(error).__name__, FAILED
        case OSError():
            return _describe_os_error(error), FAILED
        case UnicodeError():  # its repr has the whole text, which may contain passwords
            return f"text in an unexpected encoding: {error}; use UTF-8, and a locale such as LC_ALL=C.UTF-8", USAGE
        case _:
            return f"internal error: {error!r} (--debug shows where)", FAILED


def _describe_os_error(error: OSError) -> str:
    """Returns `FILE: No such file or directory`, without the error number that Python adds."""
    reason = error.strerror or str(error) or type(error).__name__
    return reason if error.filename is None else f"{error.filename}: {reason}"
