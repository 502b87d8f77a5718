# shellcheck shell=bash
# The directories outside the clone, for scripts that do not compile. Those that do source scripts/env.sh instead.

cache=${XDG_CACHE_HOME:-$HOME/.cache}/pintle
export PINTLE_TOOLS=${PINTLE_TOOLS:-$cache/tools}
