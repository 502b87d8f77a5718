# A StatefulSet with persistent data: each start appends a line to a file that outlives the pod.
#   kubectl apply -f examples/visits.yaml
#   kubectl rollout status statefulset/visits
#   kubectl delete pod visits-0
#   kubectl exec visits-0 -- cat /data/starts
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: visits
spec:
  serviceName: visits
  replicas: 1
  selector:
    matchLabels: {app: visits}
  template:
    metadata:
      labels: {app: visits}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 2000}
      containers:
        - name: visits
          image: pintle.local/busybox:1
          command: [sh, -c, "date >> /data/starts && sync && exec sleep 100000"]
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
