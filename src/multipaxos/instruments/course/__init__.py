"""
A course with six milestones, from single-decree to multi-Paxos, graded by fault injection.

Reading order: milestones, starter, hints; submissions, uploads, lms_exports, student_program,
grading. The folder ``starters`` holds the students' starter code. ``example_node`` and
``service_node`` adapt our own servers to the same tests.
"""
