"""The RESP gateway: accepts Redis clients, parses their commands and sends their replies."""
