"""Questions before a verb changes something, on the terminal or answered by options (rule: unreplicated rows).

The functions run on the main thread of a verb.
"""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandError, CommandParser

from raftlog.backup.losses import Loss
from raftlog.conf import Settings
from raftlog.management.output import Output
from raftlog.node.run import is_listening


def add_noinput_argument(parser: CommandParser) -> None:
    parser.add_argument("--noinput", "--yes", action="store_true", dest="noinput", help="do not ask first")


def add_confirm_arguments(parser: CommandParser) -> None:
    """For a verb that calls confirm_loss()."""
    add_noinput_argument(parser)
    parser.add_argument(
        "--move-aside",
        type=int,
        metavar="N",
        help="with --noinput: go on though N rows or writes that nothing else holds are set aside; without it the "
        "command names the number, and changes nothing",
    )


def refuse_running_node(settings: Settings) -> None:
    """Raises CommandError while this host's node runs."""
    if is_listening(settings):
        raise CommandError(f"the node of this host ({settings.node_id}) is running: stop it first")


def confirm(output: Output, question: str, options: dict[str, Any]) -> None:
    """Ask on the terminal. Raises CommandError if the answer is not yes, or if nobody can be asked."""
    if options["noinput"]:
        return
    if output.as_json:
        raise CommandError(f"{question} With --json nobody is asked: say --noinput.")
    if _answer(f"{question} Type 'yes' to go on: ", f"{question} Nobody answers here: say --noinput.") != "yes":
        raise CommandError("nothing was changed. To go on, run it again and type 'yes'")


def confirm_loss(output: Output, question: str, loss: Loss, options: dict[str, Any]) -> None:
    """Ask as confirm() does. If the only copy of some rows would go, the user must type their number, not "yes".

    Raises CommandError if the answer is another one, or if nobody can be asked.
    """
    if not loss.count:
        # --move-aside is an answer too, and an interrupted run may have set the rows aside already.
        confirm(output, question, options | {"noinput": options["noinput"] or options["move_aside"] is not None})
        return
    question = f"{question} That sets aside {loss.description}."
    if options["move_aside"] is not None or options["noinput"] or output.as_json:
        if options["move_aside"] != loss.count:
            raise CommandError(f"{question} Nothing was changed. To do it all the same, say --move-aside {loss.count}")
        return
    nobody = f"{question} Nobody answers here: say --move-aside {loss.count}."
    if _answer(f"{question} Type that number, {loss.count}, to go on: ", nobody).replace(",", "") != str(loss.count):
        raise CommandError("nothing was changed. To go on, run it again and type the number")


def _answer(question: str, nobody: str) -> str:
    try:
        return input(question).strip().lower()
    except EOFError:
        raise CommandError(nobody) from None
