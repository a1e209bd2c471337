# A runtime of Kubeflow Trainer v2, for the cluster of deploy/kubernetes/raftkv-tls.yaml.
# Each TrainJob's namespace needs the Secret raftkv-trainer of docs/training/kubernetes.md. Set the image and the endpoints, then:
# kubectl apply -f deploy/kubeflow/runtime.yaml
#
# All options of torchrun are variables, because the SDK replaces the command. A TrainJob overrides them in spec.trainer.env.
---
apiVersion: trainer.kubeflow.org/v1alpha1
kind: ClusterTrainingRuntime
metadata:
  name: torch-raftkv
  labels:
    trainer.kubeflow.org/framework: torch
spec:
  mlPolicy:
    numNodes: 1
    torch: {}
  template:
    spec:
      failurePolicy:
        # Each restart reopens the failed job, with its checkpoints.
        maxRestarts: 2
        # The new pods have the names of the old nodes, and would displace those that are still saving.
        restartStrategy: BlockingRecreate
        rules:
          # The Job has failed by its rule FailJob, below.
          - name: fatalExitCode
            action: FailJobSet
            onJobFailureReasons: [PodFailurePolicy]
      replicatedJobs:
        - name: node
          template:
            metadata:
              labels:
                trainer.kubeflow.org/trainjob-ancestor-step: trainer
            spec:
              podReplacementPolicy: Failed
              backoffLimit: 8
              podFailurePolicy:
                rules:
                  # The same codes as in fatal_exit_codes.
                  - action: FailJob
                    onExitCodes: {containerName: node, operator: In, values: [78]}
                  # Planned stops and evictions do not count for backoffLimit.
                  - action: Ignore
                    onExitCodes: {containerName: node, operator: In, values: [75]}
                  - action: Ignore
                    onPodConditions:
                      - {type: DisruptionTarget, status: "True"}
              # It has no successPolicy, which would delete pods that still run a command after torchrun.
              template:
                spec:
                  restartPolicy: Never
                  enableServiceLinks: false
                  # Longer than shutdown_timeout, which must cover a step and a checkpoint.
                  terminationGracePeriodSeconds: 330
                  containers:
                    - name: node
                      image: training:latest # with torch and raftkv
                      imagePullPolicy: IfNotPresent
                      command: [torchrun]
                      env:
                        # The job goes on with as few as this many of its numNodes; 0: it needs all of them.
                        - {name: TRAINING_MIN_NODES, value: "0"}
                        # More options, which override those of PET_RDZV_CONF. It must not be empty.
                        - {name: TRAINING_RDZV_CONF, value: join_timeout=15m}
                        - name: TRAINING_NAMESPACE
                          valueFrom:
                            fieldRef: {fieldPath: metadata.namespace}
                        - name: TRAINING_NAME
                          valueFrom:
                            fieldRef: {fieldPath: "metadata.labels['jobset.sigs.k8s.io/jobset-name']"}
                        - name: TRAINING_UID # a TrainJob that is created again is another run
                          valueFrom:
                            fieldRef: {fieldPath: "metadata.labels['jobset.sigs.k8s.io/jobset-uid']"}
                        - name: TRAINING_ATTEMPT
                          valueFrom:
                            fieldRef: {fieldPath: "metadata.labels['jobset.sigs.k8s.io/restart-attempt']"}
                        - name: TRAINING_INDEX # the operator appends PET_NODE_RANK, too late for the references below
                          valueFrom:
                            fieldRef: {fieldPath: "metadata.annotations['batch.kubernetes.io/job-completion-index']"}
                        - name: TRAINING_MACHINE
                          valueFrom:
                            fieldRef: {fieldPath: spec.nodeName}
                        - name: PET_LOCAL_ADDR
                          valueFrom:
                            fieldRef: {fieldPath: status.podIP}
                        - {name: PET_MAX_RESTARTS, value: "100"}
                        - {name: PET_RDZV_BACKEND, value: raftkv}
                        - name: PET_RDZV_ENDPOINT # `default` is the namespace of the cluster
                          value: raftkv-0.raftkv-peers.default.svc:2379,raftkv-1.raftkv-peers.default.svc:2379,raftkv-2.raftkv-peers.default.svc:2379
                        - {name: PET_RDZV_ID, value: $(TRAINING_NAMESPACE).$(TRAINING_NAME)}
                        - name: PET_RDZV_CONF
                          value: "node=$(TRAINING_NAME)-$(TRAINING_INDEX),machine=$(TRAINING_MACHINE),\
                            scheduler_job=$(TRAINING_UID),scheduler_attempt=$(TRAINING_ATTEMPT),shrink_to=$(TRAINING_MIN_NODES),\
                            requeue_exit_code=75,fatal_exit_codes=78,shutdown_timeout=300,$(TRAINING_RDZV_CONF)"
                        - {name: RAFTKV_CACERT, value: /etc/raftkv/ca.crt}
                        - {name: RAFTKV_CERT, value: /etc/raftkv/tls.crt}
                        - {name: RAFTKV_KEY, value: /etc/raftkv/tls.key}
                      volumeMounts:
                        - {name: shared-memory, mountPath: /dev/shm}
                        - {name: certificate, mountPath: /etc/raftkv, readOnly: true}
                  volumes:
                    - name: shared-memory # NCCL and DataLoader need more than a container's 64 MiB
                      emptyDir: {medium: Memory}
                    - name: certificate # logs in as the user trainer
                      secret: {secretName: raftkv-trainer}
