#!/bin/bash
# A training job that survives preemption, its time limit and a requeue on other nodes:
#
#     sbatch training.sbatch [OPTIONS OF TORCHRUN] train.py [ARGUMENTS]
#
# With TRAINING_ENDPOINTS it uses that cluster. Otherwise the agents of its first three nodes run the members.
# docs/training/slurm.md has the variables.
#SBATCH --job-name=training
#SBATCH --nodes=8
#SBATCH --ntasks-per-node=1
#SBATCH --exclusive
#SBATCH --time=24:00:00
#SBATCH --signal=B:USR1@360
#SBATCH --requeue
#SBATCH --no-kill
#SBATCH --open-mode=append
set -euo pipefail

: "${1:?usage: sbatch training.sbatch [OPTIONS OF TORCHRUN] train.py [ARGUMENTS]}"
run=${TRAINING_RUN:-$SLURM_JOB_ID}
slurm_job=$SLURM_JOB_ID # for one element of an array, this id means all of them
if [[ -n ${SLURM_ARRAY_JOB_ID:-} ]]; then slurm_job=${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID; fi
requeue_code=75
node_failures=$((SLURM_NNODES > 1 ? 2 : 0)) # without its only node, a job would stand still for each cool-down
conf=requeue_exit_code=$requeue_code,max_node_failures=$node_failures,cool_down=10m,join_timeout=15m,success_delay=5
conf+=,scheduler_job=$SLURM_JOB_ID # allocations that train together set one name in TRAINING_RDZV_CONF
# The time for saving, within that of --signal above, unless torchrun gets its own flag for it.
if [[ " $*" != *" --shutdown"[-_]timeout* ]]; then conf+=,shutdown_timeout=${TORCH_ELASTIC_SHUTDOWN_TIMEOUT:-300}; fi

# Only agents that have taken part write the outcome. The cluster's may be that of another submission.
list=${TRAINING_SNAPSHOT:-$PWD/raftkv-$run.snapshot}
if [[ $list == *,* || ! -w $(dirname "$list") ]]; then
    echo "cannot use $list: set TRAINING_SNAPSHOT to a path without commas, in a folder that all nodes can write" >&2 && exit 1
fi
outcome_file=$list.$SLURM_JOB_ID.${SLURM_RESTART_COUNT:-0}.outcome
conf+=,outcome_file=$outcome_file
job_state() { ls -f "$(dirname "$list")" >/dev/null && cat "$outcome_file"; } # ls refreshes NFS's cache

export RAFTKV_ENDPOINTS=${TRAINING_ENDPOINTS:-}
if [[ -z $RAFTKV_ENDPOINTS ]]; then
    for node in $(scontrol show hostnames "$SLURM_JOB_NODELIST" | head -n $((SLURM_NNODES < 3 ? 1 : 3))); do
        host=$(scontrol show node "$node" | grep -oP 'NodeHostName=\K\S+')
        RAFTKV_ENDPOINTS+=${RAFTKV_ENDPOINTS:+,}$host:${RAFTKV_CLIENT_PORT:-2379}
    done
    # On a local disk, and new for each allocation: Slurm may have killed the members of the last one.
    data=${RAFTKV_SCRATCH:-/tmp}/raftkv-$SLURM_JOB_ID.${SLURM_RESTART_COUNT:-0}
    trap 'srun --overlap --immediate=10 rm -rf "$data" 2>/dev/null || rm -rf "$data"' EXIT
    conf+=,embed=true,embed_dir=$data,embed_peer_port=${RAFTKV_PEER_PORT:-2380}
    conf+=,embed_checkpoint_list=$list
    conf+=,embed_checkpoint_list_interval=${TRAINING_SNAPSHOT_INTERVAL:-1},embed_start_timeout=${TRAINING_START_TIMEOUT:-120}
else
    until problem=$(raftkv job list 2>&1); do
        ((SECONDS <= ${TRAINING_START_TIMEOUT:-120})) || { echo "no raftkv cluster at $RAFTKV_ENDPOINTS: $problem" >&2 && exit 1; }
        sleep 1
    done
    job_field() { raftkv --command-timeout=30s --write-out=simple job show "$run" | awk -v name="$1:" '$1 == name { print $2 }'; }
    # This script never requeues a job that has succeeded. So Slurm has stopped this one, and its workers have exited with 0 for that.
    earlier_outcomes=("$list.$SLURM_JOB_ID".*.outcome) # without one, a success is that of another submission
    if [[ ${SLURM_RESTART_COUNT:-0} != 0 ]] && grep -qsx succeeded "${earlier_outcomes[@]}"; then
        if [[ $(job_field State 2>/dev/null) == succeeded ]]; then raftkv job reopen --succeeded "$run"; fi
    fi
    rm -f "${earlier_outcomes[@]}"
fi
conf+=${TRAINING_RDZV_CONF:+,$TRAINING_RDZV_CONF}

# torchrun reads only the last --rdzv-conf, so one among the arguments gets the options above, too.
arguments=() previous=""
for word; do
    if [[ $previous == --rdzv[-_]conf ]]; then word=$conf${word:+,$word}; fi
    if [[ $word == --rdzv[-_]conf=?* ]]; then word=${word%%=*}=$conf,${word#*=}; fi
    arguments+=("$word") previous=$word
done

signal=""
trap 'signal=TERM' TERM # Slurm has signalled the steps, too, and decides itself about a requeue
trap 'signal=USR1; scancel --signal=USR1 "$slurm_job"' USR1
srun --overlap --no-kill --kill-on-bad-exit=0 --wait=0 \
    torchrun --nnodes="1:$SLURM_NNODES" --nproc-per-node=gpu --max-restarts=100 \
    --rdzv-backend raftkv --rdzv-endpoint "$RAFTKV_ENDPOINTS" --rdzv-id "$run" --rdzv-conf "$conf" "${arguments[@]}" &
training=$! status=0
while kill -0 $training 2>/dev/null; do wait $training || true; done # a signal interrupts the wait
wait $training || status=$?

# srun returns the highest code of all nodes, including those that have left the job long ago. It counts only for a job without an outcome.
read -r outcome fatal_code <<<"$(job_state 2>/dev/null)"
[[ $outcome == succeeded && -n ${TRAINING_ENDPOINTS:-} ]] || rm -f "$outcome_file" # Slurm may still requeue this submission
case $outcome in
    succeeded) exit 0 ;;
    failed | canceled) exit "${fatal_code:-1}" ;;
    paused | unknown) status=$requeue_code ;;
esac
if [[ $signal != TERM && $status != 0 && ($signal == USR1 || $status == "$requeue_code") ]]; then
    scontrol requeue "$slurm_job"
fi
exit $status
