"""Redis's RDB format, for DUMP, RESTORE, import and export. A "body" is a type byte followed by the encoded value."""
