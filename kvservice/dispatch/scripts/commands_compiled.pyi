from kvservice.dispatch.scripts.commands import ScriptCommands
from kvservice.protocol.reply import Reply
from kvservice.state_machine.draft import Draft

class PlainCalls:
    """The calls of one ``ScriptCommands``. It runs the plain commands itself, and hands the others back."""

    def __init__(self, commands: ScriptCommands, draft: Draft) -> None: ...
    def update_checks(self) -> None:
        """Copy what ``begin_batch`` and ``begin_script`` have set."""

    def call(self, args: list[bytes], protocol: int, /) -> Reply:
        """Run a command that the script calls. Raise NoRoom."""

    def update_usages(self) -> None:
        """Add the commands that have run since the last call to those that ``ScriptCommands`` has counted."""
