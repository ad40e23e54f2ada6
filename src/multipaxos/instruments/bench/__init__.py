"""
The benchmark: workloads, load generators and the analysis of their results.

Read the modules in this order: ``plan``, ``requests``, ``histogram``, ``reply_stats``,
``connection``, ``generator``, ``load_process``, ``child_process``, ``runner``, ``measurement``.
"""
