"""
The program of each replica. It joins the cluster, and runs the clients that the tool asks for.

The tool copies this package, and runs it with the release under test. So it may use only the public
API of that release, Django and redis-py.
"""
