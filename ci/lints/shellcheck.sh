#!/usr/bin/env bash
# Lints all shell scripts, those of the Debian packages included.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

debian_tool shellcheck shellcheck
git ls-files -z .ci/run '*.sh' '*.preinst' '*.postinst' '*.postrm' | xargs -0 shellcheck -x
