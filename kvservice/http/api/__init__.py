"""The HTTP/JSON API and the console, on the admin port."""
