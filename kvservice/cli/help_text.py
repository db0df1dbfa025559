"""The examples at the end of a command's help, in one form for all commands."""


def examples(*command_lines: str) -> str:
    """Return an epilog for Typer that shows each command line on a line of its own."""
    return "\n\n".join(("Examples:", *command_lines))
