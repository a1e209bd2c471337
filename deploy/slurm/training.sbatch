#!/bin/bash
# A training job that survives preemption, its time limit and a requeue on other nodes:
#
#     sbatch training.sbatch [OPTIONS OF TORCHRUN] train.py [ARGUMENTS]
#
# With TRAINING_ENDPOINTS it uses that cluster. Otherwise it runs one on its first three nodes, and carries the state from one
# allocation to the next in a snapshot. docs/schedulers.md has the variables.
#SBATCH --job-name=training
#SBATCH --nodes=8
#SBATCH --ntasks-per-node=1
#SBATCH --exclusive
#SBATCH --time=24:00:00
#SBATCH --signal=B:USR1@360
#SBATCH --requeue
#SBATCH --open-mode=append
set -euo pipefail

: "${1:?usage: sbatch training.sbatch [OPTIONS OF TORCHRUN] train.py [ARGUMENTS]}"
run=${TRAINING_RUN:-$SLURM_JOB_ID}
snapshot=${TRAINING_SNAPSHOT:-$PWD/raftkv-$run.snapshot} # on a file system that all nodes share
snapshot_interval_s=${TRAINING_SNAPSHOT_INTERVAL:-10}
start_timeout_s=${TRAINING_START_TIMEOUT:-120}
client_port=${RAFTKV_CLIENT_PORT:-2379}
peer_port=${RAFTKV_PEER_PORT:-2380}
scratch=${RAFTKV_SCRATCH:-/tmp} # a local disk, not a network file system
requeue_code=75
conf=requeue_exit_code=$requeue_code,max_node_failures=2,cool_down=10m
# The time for saving, within that of --signal above, unless torchrun gets its own flag for it.
if [[ " $*" != *" --shutdown"[-_]timeout* ]]; then conf+=,shutdown_timeout=${TORCH_ELASTIC_SHUTDOWN_TIMEOUT:-300}; fi
members=()

# Runs on a node, with new data in each allocation: that of an earlier one belongs to a cluster of other nodes.
member() {
    local scratch=$1 snapshot=$2 listen=$3 client_port=$4 peer_port=$5 address=$6
    shift 6
    data=$(mkdir -p "$scratch" && mktemp -d "$scratch/raftkv-$SLURM_JOB_ID.XXXXXX")
    trap 'rm -rf "$data"' EXIT
    set -- "$@" --data-dir "$data/data" --initial-advertise-peer-urls "http://$address:$peer_port"
    if [[ -e $snapshot ]]; then raftkv snapshot restore "$snapshot" "$@" >&2; fi
    # Slurm signals all steps at once, but the workers need the cluster to agree on their last step. The member ends with its input.
    trap '' TERM USR1
    env --block-signal=TERM,USR1 raftkv serve "$@" --log-level warn --auto-compaction-retention 1h \
        --listen-client-urls "http://$listen:$client_port" --advertise-client-urls "http://$address:$client_port" \
        --listen-peer-urls "http://$listen:$peer_port" &
    disown
    cat >/dev/null
    kill -KILL $!
}

start_cluster() {
    local nodes node listen input cluster="" endpoints=""
    local -A address
    mapfile -t nodes < <(scontrol show hostnames "$SLURM_JOB_NODELIST" | head -n 3)
    for node in "${nodes[@]}"; do
        address[$node]=$(scontrol show node "$node" | grep -oP 'NodeHostName=\K\S+')
        cluster+=",$node=http://${address[$node]}:$peer_port"
        endpoints+=",${address[$node]}:$client_port"
    done
    for node in "${nodes[@]}"; do
        listen=0.0.0.0 # on the node itself, its name may stand for a loopback address
        if [[ ${address[$node]} =~ ^[0-9.]+$ ]]; then listen=${address[$node]}; fi
        exec {input}> >(exec srun --nodes=1 --ntasks=1 --nodelist="$node" --overlap --job-name=raftkv \
            bash -ec "$(declare -f member); member \"\$@\"" member \
            "$scratch" "$snapshot" "$listen" "$client_port" "$peer_port" "${address[$node]}" --name "$node" \
            --initial-cluster "${cluster#,}" --initial-cluster-token "$SLURM_JOB_ID.${SLURM_RESTART_COUNT:-0}")
        members+=("$input")
    done
    RAFTKV_ENDPOINTS=${endpoints#,}
}

stop_cluster() {
    local input
    for input in "${members[@]}"; do exec {input}>&-; done
    wait
}

# From a member that has all acknowledged writes: it has just served a linearizable read.
save_snapshot() {
    local endpoint
    ((${#members[@]})) || return 0
    for endpoint in ${RAFTKV_ENDPOINTS//,/ }; do
        raftkv --endpoints "$endpoint" get health >/dev/null && raftkv --endpoints "$endpoint" snapshot save "$snapshot" >/dev/null && return 0
    done
    echo "cannot save $snapshot: a requeue resumes from an earlier checkpoint" >&2
}

signal=""
trap 'signal=TERM' TERM # Slurm has signalled the steps, too, and decides itself about a requeue
trap 'signal=USR1; scancel --signal=USR1 "$SLURM_JOB_ID"' USR1
trap stop_cluster EXIT

export RAFTKV_ENDPOINTS=${TRAINING_ENDPOINTS:-}
if [[ -z $RAFTKV_ENDPOINTS ]]; then start_cluster; fi
until problem=$(raftkv job list 2>&1); do
    if ((SECONDS > start_timeout_s)); then
        echo "no raftkv cluster at $RAFTKV_ENDPOINTS after $start_timeout_s s: $problem" >&2
        exit 1
    fi
    sleep 1
done

status=$requeue_code
if [[ -z $signal ]]; then
    srun --overlap --kill-on-bad-exit=0 --wait=0 \
        torchrun --nnodes="1:$SLURM_NNODES" --nproc-per-node=gpu --max-restarts=100 \
        --rdzv-backend raftkv --rdzv-endpoint "$RAFTKV_ENDPOINTS" --rdzv-id "$run" \
        --rdzv-conf "$conf${TRAINING_RDZV_CONF:+,$TRAINING_RDZV_CONF}" "$@" &
    training=$! saved_at=$SECONDS
    while kill -0 $training 2>/dev/null; do
        sleep 1 || true
        if ((SECONDS - saved_at >= snapshot_interval_s)); then
            save_snapshot
            saved_at=$SECONDS
        fi
    done
    status=0
    wait $training || status=$?
    save_snapshot
fi

if [[ $signal != TERM && $status != 0 && ($signal == USR1 || $status == "$requeue_code") ]]; then
    scontrol requeue "$SLURM_JOB_ID"
fi
exit $status
