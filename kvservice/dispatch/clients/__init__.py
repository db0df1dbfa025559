"""What a client has beyond one command: transactions, subscriptions, blocking commands, pauses and their end."""
