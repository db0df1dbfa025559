"""How long other clients wait beside a heavy job, on Redis and on Redan."""
