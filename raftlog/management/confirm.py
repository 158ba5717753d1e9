"""Confirmation prompts for destructive subcommands, answered interactively or by options (rule: unreplicated rows)."""

from typing import Any, Final

from django.core.management.base import CommandError, CommandParser

from raftlog.conf import Settings
from raftlog.management.output import Output, for_terminal
from raftlog.operations.ask import is_listening
lazy from raftlog.operations.recovery.losses import Loss

ALL: Final = "all"  # the value of --move-aside that confirms any number


def add_noinput_argument(parser: CommandParser) -> None:
    parser.add_argument("--noinput", "--yes", action="store_true", dest="noinput", help="do not ask for confirmation")


def add_confirm_arguments(parser: CommandParser) -> None:
    """Add the options that confirm_loss() reads."""
    add_noinput_argument(parser)
    parser.add_argument(
        "--move-aside",
        type=number_or_all,
        metavar="N",
        help="confirm that N rows or writes that exist nowhere else may be moved aside, or pass 'all' for any "
        "number; with --noinput alone, the command reports the number and changes nothing",
    )


def number_or_all(text: str) -> int | str:
    return ALL if text == ALL else int(text)


def refuse_running_node(settings: Settings, advice: str = "Stop it first.") -> None:
    """Raise CommandError if this host's node is running."""
    if is_listening(settings):
        raise CommandError(f"This host's node ({settings.node_id}) is running. {advice}")


def refuse_temporary_learner(settings: Settings) -> None:
    """Raise CommandError on a temporary learner, whose generated name must not become that of a voter."""
    if settings.is_temporary:
        raise CommandError(
            f"{settings.data_dir} is the data directory of the temporary learner {settings.node_id}. Run this command "
            "on a permanent member. If this host has the only copy of the data, run `manage.py raft leave --force`, "
            "give it a NODE_ID, and run `manage.py raft init --adopt`."
        )


def confirm(output: Output, question: str, options: dict[str, Any]) -> None:
    """Prompt for confirmation. Raises CommandError unless the answer is yes, or if prompting is impossible."""
    if options["noinput"]:
        return
    if output.as_json:
        raise CommandError(f"{question} Cannot prompt with --json. Pass --noinput to confirm.")
    no_input = f"{question} No input is available. Pass --noinput to confirm."
    if _answer(f"{question} Type 'yes' to continue: ", no_input) != "yes":
        raise CommandError("Cancelled; nothing was changed. To continue, run the command again and type 'yes'.")


def confirm_loss(output: Output, question: str, loss: Loss, options: dict[str, Any]) -> None:
    """Ask for confirmation before data is moved aside. Raises CommandError if it is not given.

    If the only copy of some rows is at stake, the user must type their number instead of "yes".
    """
    if not loss.count:
        # --move-aside also counts as confirmation, because an interrupted run may already have moved the rows.
        confirm(output, question, options | {"noinput": options["noinput"] or options["move_aside"] is not None})
        return
    if options["move_aside"] == ALL:
        output.line(f"Moving aside {loss.description}.", style="yellow")
        return
    question = f"{question} This moves aside {loss.description}."
    if options["move_aside"] is not None or options["noinput"] or output.as_json:
        if options["move_aside"] != loss.count:
            raise CommandError(f"{question} Nothing was changed. To proceed anyway, pass --move-aside {loss.count}")
        return
    no_input = f"{question} No input is available. Pass --move-aside {loss.count} to confirm."
    answer = _answer(f"{question} Type that number, {loss.count}, to continue: ", no_input)
    if answer.replace(",", "") != str(loss.count):
        raise CommandError("Cancelled; nothing was changed. To continue, run the command again and type the number.")


def _answer(question: str, no_input_message: str) -> str:
    try:
        return input(for_terminal(question)).strip().lower()
    except EOFError:
        raise CommandError(no_input_message) from None
