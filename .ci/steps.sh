# shellcheck shell=bash
# Timed steps and background jobs for .ci/run.

logs=$(mktemp -d)
# The process IDs of background jobs, by name.
declare -A jobs=()

# step COMMAND...: runs and times it. A failure exits the shell through `set -e`, so never call this
# in a condition.
step() {
  printf '\n== %s\n' "$*"
  record begin "$BASHPID $*" "${job:+[$job] }$*"
  "$@"
  record end "$BASHPID $*"
}

# start NAME COMMAND...: runs it in the background, in a process group of its own.
start() {
  local job=$1
  shift
  set -m
  (set +m; "$@") >"$logs/$job" 2>&1 </dev/null &
  set +m
  jobs[$job]=$!
}

# finish NAME: waits for a job, prints its output, and exits if it failed.
finish() {
  local code=0
  wait "${jobs[$1]}" || code=$?
  unset "jobs[$1]"
  cat "$logs/$1"
  [ "$code" = 0 ] || { echo "== $1 failed with exit code $code"; exit 1; }
}

# Stops the current step and all jobs, and prints the jobs' output, which may show another failure.
stop_jobs() {
  local job
  for job in "${!jobs[@]}"; do
    kill -- "-${jobs[$job]}" 2>/dev/null || true
    printf '\n== Output of the job %s so far\n' "$job"
    cat "$logs/$job"
  done
  pkill -P $$ 2>/dev/null || true
}

# record begin|end ID [NAME]: adds an event for `print_times`.
record() { printf '%s\t%s\t%s\t%s\n' "$1" "$2" "$SECONDS" "${3:-}" >>"$logs/times"; }

# Lists the steps in the order of their start. Background steps overlap with others.
print_times() {
  [ -f "$logs/times" ] || return 0
  printf '\n== Times in seconds\n%6s %6s\n' start took
  awk -F '\t' '
    $1 == "begin" { count++; row[$2] = count; start[count] = $3; name[count] = $4 }
    $1 == "end" { took[row[$2]] = $3 - start[row[$2]] }
    END {
      for (i = 1; i <= count; i++)
        if (i in took) printf "%6d %6d  %s\n", start[i], took[i], name[i]
        else printf "%6d %6s  %s: failed or stopped\n", start[i], "-", name[i]
    }' "$logs/times"
  printf '%6s %6d  total\n' '' "$SECONDS"
}
