#!/bin/sh
# A leader's script. It keeps the file `witness` locked until that is removed, and says whether another script has the lock.
# `timeout` puts the work into a process group of its own.
timeout 300 flock --nonblock --conflict-exit-code 7 witness sh -c 'echo "script: alone"; while [ -e witness ]; do sleep 0.1; done'
status=$?
[ "$status" != 7 ] || echo "script: overlaps"
exit "$status"
