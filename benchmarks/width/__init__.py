"""Every feature through every interface that offers it, at a usual size and at ten times that.

`features` is the table that drives it. A row gets its input and its check from `cases`, and its calls from `ways`.
"""
