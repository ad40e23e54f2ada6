"""
The story: an interactive Paxos tutorial whose animations come from running the real protocol.

A chapter is a Markdown file in the folder *chapters*. Each paragraph is followed by the simulation
commands that illustrate it. A *frame* is one slide, and a *scene* is the JSON for one picture. The
story presents requests as customers' ticket orders, and links as slots.

Read the modules in this order:

1. ``chapter``, ``chapter_parser``, ``labels``, ``scene`` (one picture) and ``story_run``.
2. ``moves`` (what the reader can do in a picture), ``narration`` and ``playground``.
3. ``sliders``, ``code_excerpts``, ``navigation``, ``chapter_json`` and ``static_site``.
"""
