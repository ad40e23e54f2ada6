"""How commands find the servers, send them requests, and report results, errors and statuses."""
