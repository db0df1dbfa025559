"""Backups of a running cluster in a directory or an S3 bucket, and restores from them."""
