"""
The story: an interactive Paxos tutorial whose animations come from running the real protocol.

A chapter is a Markdown file in the folder *chapters*. Each paragraph is followed by the simulation
commands that illustrate it. Reading order: chapter, chapter_parser, labels, scene, story_run; then
moves, narration and playground for the reader's own actions; then sliders, code_excerpts,
navigation, chapter_json and static_site.
"""
