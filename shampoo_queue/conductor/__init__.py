"""The client behind `shampoo conduct`, which takes a plan's tasks through coding, checks, review and merging.

`reader` reads the queue and the repository into the records of `state`. `rules` turns those into the decisions of
`decisions`, without I/O, and `conductor` applies them. `repository` moves the branches, with the help of `history` and
`merging`. `README.md` lists the rules.
"""
