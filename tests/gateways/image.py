"""Builds the image of the suite's pods, which contains only the given binary.

Usage: image.py DIRECTORY BINARY NAME...     writes DIRECTORY/echo.image.tar
"""

import os
import sys

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../conformance"))

from images import Maker, program

maker = Maker(sys.argv[1])
layer = maker.layer("echo", program(sys.argv[2], "echo-basic", 0o755))
maker.image("echo", sys.argv[3:], [layer], {"Entrypoint": ["/echo-basic"], "User": "65532:65532"})
