# Four nodes that go on with as few as two, under runtime.yaml: kubectl apply -f deploy/kubeflow/trainjob.yaml
---
apiVersion: trainer.kubeflow.org/v1alpha1
kind: TrainJob
metadata:
  name: resnet
spec:
  runtimeRef:
    name: torch-raftkv
  trainer:
    args: [train.py]
    numNodes: 4
    env:
      - {name: TRAINING_MIN_NODES, value: "2"}
