"""The errors that end an import or export. Their messages are for users."""


class MigrationError(Exception):
    """The import or export ends here."""


class TruncatedError(MigrationError):
    """The input ends inside a record."""


class CannotResumeError(MigrationError):
    """The source has lost what the import needs to go on, so a later import would have to start over too."""
