#!/bin/sh
# Becomes the program of the same name in this platform's package, so that no wrapper stands between
# the program and a signal.
program=$(node -e '
  const path = require("node:path");
  const launcher = require("node:fs").realpathSync(process.argv[1]);
  const { program } = require(path.join(launcher, "../.."));
  console.log(path.join(program, "..", path.basename(launcher)));
' "$0") || exit
exec "$program" "$@"
