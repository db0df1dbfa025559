"""Secondary indexes on documents and hashes: their definitions, and the content that each node derives from them."""
