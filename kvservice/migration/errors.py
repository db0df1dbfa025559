"""Why an import or an export cannot go on. The text of each error is for people."""


class MigrationError(Exception):
    """The import or export ends here."""


class TruncatedError(MigrationError):
    """The input ends inside a record."""
