"""What the sample tolerates, because it runs on any host and beside other tests. A full run tolerates none of this."""

import re

# The kernel's default. With autogroups, all the other tests together have no more weight than this.
CPU_THREADS = 1
# Multiplies the deadlines of scenarios and the timeout of their probes.
SLOWDOWN = 4
# Containers inherit these from the host, or they depend on its containerd or its speed.
HOST_FACTS = [r"/process/(Seccomp|NoNewPrivs|Groups)$", r"/mounts/$", r"/status/containers/[^/]+/user/", r"/events/SlowMount "]
# An agent leaves a server that stalls. That fails its requests, with these Events, and the server's requests for logs.
LOST_CONNECTION = re.compile(r"ServiceError|HyperError")
NO_SESSION = (502, 503, 504)
