"""
The course: six milestones from one value to multi-Paxos, each graded by an attack.

Read it in this order: milestones, starter; hand_ins, exports, program, grading. The folder starters
holds what students begin with. With example_node and service_node, our own servers take part.
"""
