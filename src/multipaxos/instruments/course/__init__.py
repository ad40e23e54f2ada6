"""
A course with six milestones, from single-decree to multi-Paxos, graded by fault injection.

Read the modules in this order: ``milestones``, ``starter``, ``hints``, ``submissions``,
``uploads``, ``lms_exports`` (for learning management systems), ``student_program``, ``grading``.
The folder ``starters`` holds the students' starter code. ``example_node`` and ``service_node``
adapt our small example server and our production server to the same tests.
"""
