# A training job on the cluster of raftkv-tls.yaml, with the Secret raftkv-trainer of docs/training/kubernetes.md.
# Set the image, the program, the claim and the sizes, then:
# kubectl apply -f deploy/kubernetes/training.yaml
---
apiVersion: batch/v1
kind: Job
metadata:
  name: training
spec:
  completionMode: Indexed
  completions: 4
  parallelism: 4
  # The new pod has the node's name, and would displace an old one that is still saving.
  podReplacementPolicy: Failed
  backoffLimit: 8
  podFailurePolicy:
    rules:
      # Planned stops and evictions do not count for backoffLimit.
      - action: Ignore
        onExitCodes: {containerName: torchrun, operator: In, values: [75]}
      - action: Ignore
        onPodConditions:
          - {type: DisruptionTarget, status: "True"}
  template:
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      # Longer than shutdown_timeout, which must cover a step and a checkpoint.
      terminationGracePeriodSeconds: 330
      containers:
        - name: torchrun
          image: training:latest # with torch, raftkv and train.py
          imagePullPolicy: IfNotPresent
          env:
            - name: RUN
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['batch.kubernetes.io/job-name']"}
            - name: JOB_UID # a Job that is created again is another run
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['batch.kubernetes.io/controller-uid']"}
            - name: INDEX
              valueFrom:
                fieldRef: {fieldPath: "metadata.annotations['batch.kubernetes.io/job-completion-index']"}
            - name: ADDRESS
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: MACHINE
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
            - {name: RAFTKV_CACERT, value: /etc/raftkv/ca.crt}
            - {name: RAFTKV_CERT, value: /etc/raftkv/tls.crt}
            - {name: RAFTKV_KEY, value: /etc/raftkv/tls.key}
          # Without a shell, so that SIGTERM reaches torchrun.
          command:
            - torchrun
            - --nnodes=2:4
            - --nproc-per-node=gpu
            - --max-restarts=100
            - --local-addr=$(ADDRESS)
            - --rdzv-backend=raftkv
            - --rdzv-endpoint=raftkv-0.raftkv-peers.default.svc:2379,raftkv-1.raftkv-peers.default.svc:2379,raftkv-2.raftkv-peers.default.svc:2379
            - --rdzv-id=$(RUN)
            - --rdzv-conf=node=$(RUN)-$(INDEX),machine=$(MACHINE),scheduler_job=$(JOB_UID),requeue_exit_code=75,shutdown_timeout=300,max_node_failures=2,cool_down=10m,join_timeout=15m
            - train.py
            - /checkpoints/$(RUN)
          resources:
            limits: {nvidia.com/gpu: "8"}
          volumeMounts:
            - {name: checkpoints, mountPath: /checkpoints}
            - {name: shared-memory, mountPath: /dev/shm}
            - {name: certificate, mountPath: /etc/raftkv, readOnly: true}
      volumes:
        - name: checkpoints
          persistentVolumeClaim: {claimName: checkpoints} # ReadWriteMany
        - name: shared-memory # NCCL and DataLoader need more than a container's 64 MiB
          emptyDir: {medium: Memory}
        - name: certificate # logs in as the user trainer
          secret: {secretName: raftkv-trainer}
