"""
The secret life of Paxos: a story in chapters, each of them played on the real protocol.

A chapter is a text in the folder *chapters*: what is said, and below it the lines of the script
that make it true. Read it in this order: chapter, reading, words, scene, playing; then
moves, outcome and playground for what the reader does by hand; sliders, excerpts, road and telling.
"""
