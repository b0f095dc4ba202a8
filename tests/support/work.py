"""A measure of work that does not depend on the machine's speed."""

import sys


class LineCount:
    """Counts the lines of Python that this thread runs in a ``with`` block. Work in C is not counted."""

    def __enter__(self):
        self.lines, self._before = 0, sys.gettrace()
        sys.settrace(self._trace)
        return self

    def __exit__(self, *_):
        sys.settrace(self._before)

    def _trace(self, frame, event, argument):
        self.lines += event == "line"
        return self._trace
