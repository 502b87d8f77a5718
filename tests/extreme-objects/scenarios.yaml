# Valid objects that refer to each other, so that controllers, scheduler and agent act on them. Each copy of a scenario has
# its own namespace, whose name replaces NAMESPACE. The default name is `a`, and the default apiVersion `v1`.
container: &container
  name: c
  image: pintle.local/busybox:1
  command: [sleep, "86400"]
  ports: [{name: http, containerPort: 80}]
  resources: {requests: {cpu: 1m, memory: 1Mi}}
pod: &pod {nodeSelector: {sample: never}, terminationGracePeriodSeconds: 1, containers: [*container]}
labelled: &labelled {labels: {app: a}}
selector: &selector {matchLabels: {app: a}}
template: &template {metadata: *labelled, spec: *pod}
succeeds: &succeeds {spec: {<<: *pod, restartPolicy: Never, containers: [{<<: *container, command: ["true"]}]}}
fails: &fails {spec: {<<: *pod, restartPolicy: Never, containers: [{<<: *container, command: ["false"]}]}}
claim: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
time: &time "2024-01-01T00:00:00Z"
condition: &condition {type: Ready, status: "True", reason: A, message: m, lastTransitionTime: *time}
service: &service {kind: Service, spec: {selector: {app: a}, ports: [{name: http, port: 80, targetPort: http}]}}
budget: &budget
  {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {maxUnavailable: 1, selector: *selector}, status: {disruptedPods: {a: *time}}}
term: &term {topologyKey: zone, labelSelector: *selector}
probe: &probe {exec: {command: ["true"]}, periodSeconds: 1, timeoutSeconds: 1, initialDelaySeconds: 0, failureThreshold: 1}
resources: &resources {requests: {cpu: 1m, memory: 1Mi}, limits: {cpu: "1", memory: 1Gi, ephemeral-storage: 1Gi}}
policies: &policies {stabilizationWindowSeconds: 0, policies: [{type: Pods, value: 1, periodSeconds: 1}, {type: Percent, value: 1, periodSeconds: 1}]}

# Never changed. They have a node of their own, which generated pods cannot fill. Each must reach the given status.
canary-pod: &canary {<<: *pod, nodeSelector: {canary: "true"}}
canary-template: &canaries {metadata: *labelled, spec: *canary}
canaries:
- {apiVersion: apps/v1, kind: Deployment, spec: {selector: *selector, template: *canaries}, status: {availableReplicas: 1}}
- {apiVersion: apps/v1, kind: StatefulSet, spec: {selector: *selector, template: *canaries}, status: {readyReplicas: 1}}
- {apiVersion: apps/v1, kind: DaemonSet, spec: {selector: *selector, template: *canaries}, status: {numberReady: 1}}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {minAvailable: 1, selector: *selector}, status: {currentHealthy: 3}}
- apiVersion: batch/v1
  kind: Job
  spec: {template: {spec: {<<: *canary, restartPolicy: Never, containers: [{<<: *container, command: ["true"]}]}}}
  status: {succeeded: 1}
- &class {apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: NAMESPACE}, spec: {controllerName: pintle.io/gateway}}
- {apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, spec: {gatewayClassName: NAMESPACE, listeners: [{name: a, port: 81, protocol: HTTP}]}}

scenarios:
  deployment:
  - apiVersion: apps/v1
    kind: Deployment
    spec: {replicas: 2, selector: *selector, template: *template, strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 10%}}}
  - *service
  - *budget
  autoscaler:
  - {apiVersion: apps/v1, kind: ReplicaSet, spec: {replicas: 1, selector: *selector, template: *template}}
  - {kind: ReplicationController, spec: {replicas: 1, template: *template}}
  - apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    spec:
      scaleTargetRef: {apiVersion: apps/v1, kind: ReplicaSet, name: a}
      maxReplicas: 3
      behavior: {scaleUp: *policies, scaleDown: *policies}
      metrics:
      - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}
      - {type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 1Mi}}}
  - *budget
  statefulset:
  - apiVersion: apps/v1
    kind: StatefulSet
    spec:
      replicas: 2
      selector: *selector
      template: *template
      ordinals: {start: 1}
      persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}
      volumeClaimTemplates: [{metadata: {name: a}, spec: *claim}]
  parallel:
  - apiVersion: apps/v1
    kind: StatefulSet
    spec: {replicas: 2, podManagementPolicy: Parallel, selector: *selector, template: *template, ordinals: {start: 1}}
  daemonset:
  - {apiVersion: apps/v1, kind: DaemonSet, spec: {selector: *selector, template: *template, updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}}}
  job:
  - {apiVersion: batch/v1, kind: Job, spec: {completions: 2, parallelism: 1, ttlSecondsAfterFinished: 600, template: *succeeds}}
  - {apiVersion: batch/v1, kind: Job, metadata: {name: b}, spec: {activeDeadlineSeconds: 600, template: *fails}}
  indexed:
  - {apiVersion: batch/v1, kind: Job, spec: {completionMode: Indexed, completions: 2, backoffLimitPerIndex: 1, maxFailedIndexes: 1, template: *fails}}
  - apiVersion: batch/v1
    kind: Job
    metadata: {name: b}
    spec: {completionMode: Indexed, completions: 3, successPolicy: {rules: [{succeededCount: 3}]}, template: *succeeds}
  cronjob:
  - {apiVersion: batch/v1, kind: CronJob, spec: {schedule: "* * * * *", jobTemplate: {spec: {template: *succeeds}}}, status: {lastScheduleTime: *time}}
  agent:
  - {kind: ConfigMap, data: {a: b}}
  - kind: Pod
    spec:
      <<: *pod
      securityContext: {runAsUser: 1, fsGroup: 1}
      initContainers: [{name: i, image: "pintle.local/busybox:1", restartPolicy: Always, resources: *resources, startupProbe: *probe}]
      containers:
      - <<: *container
        resources: *resources
        envFrom: [{configMapRef: {name: a}}]
        env: [{name: A, valueFrom: {resourceFieldRef: {resource: limits.cpu, divisor: 1m}}}, {name: B, value: $(A)}]
        readinessProbe: *probe
        livenessProbe: *probe
        lifecycle: {preStop: {sleep: {seconds: 1}}, postStart: {sleep: {seconds: 0}}}
      volumes: [{name: a, emptyDir: {sizeLimit: 1Mi}}]
  # Bound already, so that the agent also gets what the scheduler would not place.
  - kind: Pod
    metadata: {name: b}
    spec:
      <<: *pod
      nodeName: w1
      resources: {limits: {cpu: "4", memory: 4Gi}}
      containers: [{<<: *container, resources: *resources}, {name: d, image: "pintle.local/busybox:1", command: ["false"], resources: *resources}]
  scheduler:
  - {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: NAMESPACE}, value: 5}
  - {apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: NAMESPACE}, handler: a, overhead: {podFixed: {cpu: 1m, memory: 1Mi}}}
  - {apiVersion: scheduling.k8s.io/v1alpha2, kind: Workload, spec: {podGroupTemplates: [{name: a, schedulingPolicy: {gang: {minCount: 1}}}]}}
  - {apiVersion: scheduling.k8s.io/v1alpha2, kind: PodGroup, spec: {schedulingPolicy: {gang: {minCount: 1}}}, status: {conditions: [*condition]}}
  - {kind: Pod, metadata: *labelled, spec: {<<: *pod, schedulingGroup: {podGroupName: a}}}
  - kind: Pod
    metadata: {<<: *labelled, name: b}
    spec:
      <<: *pod
      priorityClassName: NAMESPACE
      runtimeClassName: NAMESPACE
      topologySpreadConstraints: [{<<: *term, maxSkew: 2, whenUnsatisfiable: DoNotSchedule}, {<<: *term, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway}]
      affinity: {podAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, podAffinityTerm: *term}]}}
  node:
  - kind: Node
    metadata: {name: NAMESPACE, labels: {node: NAMESPACE, zone: b}}
    spec: {taints: [{key: a, effect: NoExecute, timeAdded: *time}]}
    status:
      allocatable: {cpu: "1", memory: 1Gi, pods: "9"}
      addresses: [{type: InternalIP, address: 192.0.2.1}]
      conditions: [{<<: *condition, lastHeartbeatTime: *time}]
      images: [{names: ["pintle.local/busybox:1"], sizeBytes: 1}]
  - {apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: NAMESPACE, namespace: kube-node-lease}, spec: {leaseDurationSeconds: 40, renewTime: *time}}
  # No agent corrects the status of these pods.
  - apiVersion: apps/v1
    kind: ReplicaSet
    spec:
      replicas: 2
      minReadySeconds: 1
      selector: *selector
      template: {metadata: *labelled, spec: {<<: *pod, nodeSelector: {node: NAMESPACE}, tolerations: [{operator: Exists}]}}
  - kind: Pod
    spec: {<<: *pod, nodeName: NAMESPACE, tolerations: [{operator: Exists, effect: NoExecute, tolerationSeconds: 1000000000}]}
    status: {phase: Running, startTime: *time, conditions: [*condition]}
  volumes:
  - {apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: NAMESPACE}, spec: {storageCapacity: true}}
  - {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: NAMESPACE}, provisioner: NAMESPACE, volumeBindingMode: WaitForFirstConsumer}
  - {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, storageClassName: NAMESPACE, capacity: 1Gi, nodeTopology: {}}
  - kind: PersistentVolume
    metadata: {name: NAMESPACE}
    spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], storageClassName: NAMESPACE, csi: {driver: NAMESPACE, volumeHandle: a}}
  - {kind: PersistentVolumeClaim, spec: {<<: *claim, storageClassName: NAMESPACE}}
  - {kind: Pod, spec: {<<: *pod, volumes: [{name: a, persistentVolumeClaim: {claimName: a}}, {name: b, ephemeral: {volumeClaimTemplate: {spec: *claim}}}]}}
  devices:
  - apiVersion: resource.k8s.io/v1
    kind: DeviceClass
    metadata: {name: NAMESPACE}
    spec: {selectors: [{cel: {expression: "device.driver == 'NAMESPACE'"}}], config: [{opaque: {driver: NAMESPACE, parameters: {a: 1}}}]}
  - apiVersion: resource.k8s.io/v1
    kind: ResourceSlice
    metadata: {name: NAMESPACE}
    spec:
      driver: NAMESPACE
      nodeName: w1
      pool: {name: a, generation: 1, resourceSliceCount: 1}
      devices:
      - {name: a, attributes: {size: {int: 1}}, capacity: {memory: {value: "8"}}, taints: [{key: a, effect: NoExecute, timeAdded: *time}]}
      - {name: b, allowMultipleAllocations: true, capacity: {memory: {value: "8", requestPolicy: {default: "2", validRange: {min: "2", step: "2"}}}}}
  - apiVersion: resource.k8s.io/v1
    kind: ResourceClaimTemplate
    spec:
      spec:
        devices:
          config: [{opaque: {driver: NAMESPACE, parameters: {a: 1}}}]
          requests:
          - {name: a, exactly: {deviceClassName: NAMESPACE, count: 1, tolerations: [{key: a, operator: Exists, effect: NoExecute, tolerationSeconds: 1000000000}]}}
          - {name: b, exactly: {deviceClassName: NAMESPACE, count: 1, capacity: {requests: {memory: "3"}}}}
  - {kind: Pod, spec: {<<: *pod, resourceClaims: [{name: a, resourceClaimTemplateName: a}]}}
  limits:
  - {kind: LimitRange, spec: {limits: [{type: Container, default: {cpu: "1"}, maxLimitRequestRatio: {cpu: "1000"}}, {type: Pod, max: {cpu: "4"}}]}}
  - {kind: ResourceQuota, spec: {hard: {cpu: "9", memory: 1Gi}}}
  - {apiVersion: apps/v1, kind: ReplicaSet, spec: {replicas: 2, selector: *selector, template: *template}}
  # Must have no pods or pod templates, because it also runs with a real agent.
  network:
  - *service
  - kind: Service
    metadata: {name: b}
    spec: {type: LoadBalancer, sessionAffinity: ClientIP, ports: [{name: http, port: 80}]}
  - {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {name: NAMESPACE}, spec: {cidrs: [10.96.1.0/24]}}
  - {kind: Endpoints, metadata: {name: b}, subsets: [{addresses: [{ip: 192.0.2.1, hostname: a}], ports: [{name: http, port: 80}]}]}
  - apiVersion: discovery.k8s.io/v1
    kind: EndpointSlice
    metadata: {labels: {kubernetes.io/service-name: a}}
    addressType: IPv4
    ports: [{name: http, port: 80}]
    endpoints: [{addresses: [192.0.2.2], nodeName: w1, conditions: {ready: true}}]
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    spec:
      ingressClassName: pintle
      rules: [{host: NAMESPACE.example.com, http: {paths: [{path: /a, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}]}}]
  - apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    metadata: {name: NAMESPACE, namespace: canary-first}
    spec:
      podSelector: {}
      ingress: [{from: [{namespaceSelector: {}}], ports: [{port: 80, endPort: 90}]}]
      egress: [{to: [{ipBlock: {cidr: 192.0.2.0/24}}], ports: [{port: http}]}]
  # Also runs with a real agent. The CRDs have the fields of these objects, and no others.
  network-gateway:
  - *service
  - kind: Secret
    stringData:
      tls.crt: "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
      tls.key: "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"
  - <<: *class
    status: {conditions: &conditions [{<<: *condition, type: Accepted, observedGeneration: 1}], supportedFeatures: [{name: a}]}
  - apiVersion: gateway.networking.k8s.io/v1beta1
    kind: ReferenceGrant
    metadata: {name: NAMESPACE, namespace: canary-first}
    spec: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: NAMESPACE}], to: [{group: "", kind: Service, name: a}]}
  - apiVersion: gateway.networking.k8s.io/v1
    kind: Gateway
    spec:
      # Few changes would leave the generated class with pintle's controller.
      gatewayClassName: canary-first
      addresses: [{type: IPAddress, value: ""}]
      listeners:
      - name: a
        port: 8080
        protocol: HTTP
        hostname: "*.example.com"
        allowedRoutes:
          kinds: &kinds [{group: gateway.networking.k8s.io, kind: HTTPRoute}]
          namespaces: {from: Selector, selector: {matchExpressions: [{key: a, operator: NotIn, values: [a]}]}}
      - {name: b, port: 8443, protocol: HTTPS, tls: {mode: Terminate, certificateRefs: [{group: "", kind: Secret, namespace: NAMESPACE, name: a}]}}
      - {name: c, port: 8081, protocol: HTTP}
    status:
      addresses: [{type: IPAddress, value: 192.0.2.1}]
      conditions: *conditions
      listeners: [{name: a, supportedKinds: *kinds, attachedRoutes: 1, conditions: *conditions}]
  - apiVersion: gateway.networking.k8s.io/v1
    kind: HTTPRoute
    spec:
      parentRefs: [&parent {group: gateway.networking.k8s.io, kind: Gateway, namespace: NAMESPACE, name: a, sectionName: a, port: 8080}, {name: a}]
      hostnames: [a.example.com, "*.com"]
      rules:
      - matches: [{path: {type: PathPrefix, value: /rewrite}, method: GET, headers: &values [{type: Exact, name: a, value: a}], queryParams: *values}]
        timeouts: {request: 2s, backendRequest: 1s}
        filters:
        - {type: URLRewrite, urlRewrite: {hostname: b.example.com, path: &prefix {type: ReplacePrefixMatch, replacePrefixMatch: /b}}}
        - {type: RequestHeaderModifier, requestHeaderModifier: &headers {set: [{name: a, value: b}], add: [{name: b, value: b}], remove: [c]}}
        backendRefs:
        - {name: a, port: 80, weight: 9, filters: [{type: ResponseHeaderModifier, responseHeaderModifier: *headers}]}
        - {group: "", kind: Service, namespace: canary-first, name: a, port: 80, weight: 1}
      - matches: [{path: {value: /redirect}}]
        filters: [{type: RequestRedirect, requestRedirect: {scheme: https, hostname: b.example.com, port: 1, statusCode: 301, path: *prefix}}]
      - matches: [{path: {type: Exact, value: /exact}}]
        filters: [{type: RequestRedirect, requestRedirect: {path: {type: ReplaceFullPath, replaceFullPath: /b}}}]
    status: {parents: [{parentRef: *parent, controllerName: example.com/other, conditions: *conditions}]}
