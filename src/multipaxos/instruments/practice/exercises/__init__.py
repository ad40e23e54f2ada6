"""
The Paxos course's exercises, a file each. The module ``practice.catalogue`` finds them.

In each file, ``solution.ask`` calls the student's code, and checks the type that it *gives*. The
*cases* and their *variations* are unit tests of that code. The *attacks* test it in scripted
simulations (``Run``) and in every order of events (``Orders``). A2 is the proposal id 2.A.
"""
