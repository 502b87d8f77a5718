# One or more valid objects of every kind, with many fields set. Each is stored, and then changed field by field in dry
# runs. No pod can be scheduled, and no webhook or policy matches anything. The default name and namespace are `sample`.
# A status is not stored: it is the starting point of the changes to the status subresource.
pod: &pod
  nodeSelector: {sample: never}
  containers: [{name: c, image: "pintle.local/busybox:1"}]
template: &template {metadata: {labels: {app: sample}}, spec: *pod}
job: &job {metadata: {labels: {app: job}}, spec: {<<: *pod, restartPolicy: Never}}
selector: &selector {matchLabels: {app: sample}}
never: &never {matchExpressions: [{key: sample, operator: In, values: [never]}]}
nodes: &nodes {nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [a]}]}]}
claim: &claim {accessModes: [ReadWriteOnce], storageClassName: none, resources: {requests: {storage: 1Gi}}}
volume: &volume {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], storageClassName: other}
rule: &rule {apiGroups: [sample.example.com], apiVersions: [v1], operations: [CREATE], resources: [nothings]}
hook: &hook
  name: a.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig: {service: {namespace: sample, name: none, path: /a}}
  objectSelector: *never
  matchConditions: [{name: a, expression: "false"}]
  rules: [*rule]
devices: &devices
  requests:
  - {name: a, exactly: {deviceClassName: sample, selectors: [{cel: {expression: "device.driver == 'x'"}}], tolerations: [{key: a, operator: Exists}]}}
  - {name: b, firstAvailable: [{name: big, deviceClassName: sample}]}
  constraints: [{requests: [a], matchAttribute: example.com/numa}]
  config: [{requests: [a], opaque: {driver: d.example.com, parameters: {a: 1}}}]
condition: &condition {type: Tried, status: "True", reason: Fine, message: m, lastTransitionTime: "2024-01-01T00:00:00Z"}
objects:
- apiVersion: v1
  kind: Pod
  metadata: {labels: {app: pod}, annotations: {a: b}}
  spec:
    nodeSelector: {sample: never}
    automountServiceAccountToken: false
    hostAliases: [{ip: 192.0.2.1, hostnames: [a]}]
    dnsConfig: {nameservers: [192.0.2.2], searches: [a.b], options: [{name: ndots, value: "2"}]}
    readinessGates: [{conditionType: example.com/a}]
    schedulingGates: [{name: example.com/a}]
    resourceClaims: [{name: r, resourceClaimName: r}]
    tolerations: [{key: a, operator: Equal, value: b, effect: NoExecute, tolerationSeconds: 5}]
    topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: *selector}]
    securityContext: {sysctls: [{name: net.ipv4.tcp_syncookies, value: "1"}], seccompProfile: {type: RuntimeDefault}, supplementalGroups: [1]}
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution: *nodes
        preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: {matchFields: [{key: metadata.name, operator: In, values: [a]}]}}]
      podAntiAffinity:
        preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, podAffinityTerm: {topologyKey: zone, labelSelector: *never}}]
    initContainers: [{name: i, image: "pintle.local/busybox:1"}]
    containers:
    - name: c
      image: pintle.local/busybox:1
      ports: [{name: http, containerPort: 80}]
      envFrom: [{prefix: P, configMapRef: {name: a}}]
      env:
      - {name: A, value: a}
      - {name: B, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
      - {name: C, valueFrom: {resourceFieldRef: {resource: limits.cpu, divisor: 1m}}}
      - {name: D, valueFrom: {secretKeyRef: {name: a, key: a}}}
      resources: {requests: {cpu: 100m, memory: 10Mi}, limits: {cpu: "1", example.com/a: "1"}, claims: [{name: r}]}
      resizePolicy: [{resourceName: cpu, restartPolicy: NotRequired}]
      volumeMounts: [{name: a, mountPath: /a, subPath: b}]
      volumeDevices: [{name: e, devicePath: /dev/e}]
      livenessProbe: {httpGet: {port: http, httpHeaders: [{name: A, value: b}]}}
      readinessProbe: {grpc: {port: 80}}
      startupProbe: {exec: {command: ["true"]}}
      lifecycle: {preStop: {sleep: {seconds: 1}}, postStart: {tcpSocket: {port: 80}}}
      securityContext: {capabilities: {add: [NET_ADMIN]}, appArmorProfile: {type: Localhost, localhostProfile: a}, windowsOptions: {runAsUserName: a}}
    volumes:
    - {name: a, emptyDir: {sizeLimit: 1Mi}}
    - {name: b, configMap: {name: a, items: [{key: a, path: a, mode: 256}]}}
    - {name: c, secret: {secretName: a}}
    - {name: d, hostPath: {path: /a, type: Directory}}
    - {name: e, persistentVolumeClaim: {claimName: a}}
    - {name: f, downwardAPI: {items: [{path: a, fieldRef: {fieldPath: metadata.labels}}]}}
    - {name: g, projected: {sources: [{serviceAccountToken: {path: t, expirationSeconds: 600}}, {secret: {name: a, items: [{key: a, path: a}]}}]}}
    - name: certificates
      projected:
        sources:
        - clusterTrustBundle: {name: "example.com:a:sample", path: a}
        - clusterTrustBundle: {signerName: example.com/a, labelSelector: *selector, path: b}
        - podCertificate: {signerName: example.com/a, keyType: ED25519, keyPath: c, certificateChainPath: other}
    - {name: h, csi: {driver: d.example.com, nodePublishSecretRef: {name: a}}}
    - {name: i, nfs: {server: a, path: /a}}
    - {name: j, ephemeral: {volumeClaimTemplate: {spec: *claim}}}
    - {name: k, image: {reference: "pintle.local/busybox:1"}}
    - {name: l, iscsi: {targetPortal: "192.0.2.1:3260", iqn: "iqn.2001-04.com.example:a", lun: 0}}
  status: {podIP: 192.0.2.1, podIPs: [{ip: 192.0.2.1}], hostIP: 192.0.2.2, hostIPs: [{ip: 192.0.2.2}], conditions: [*condition]}
- {apiVersion: v1, kind: PodTemplate, template: *template}
- {apiVersion: v1, kind: ReplicationController, spec: {replicas: 0, selector: {app: sample}, template: *template}, status: {replicas: 0}}
- apiVersion: v1
  kind: Service
  spec: {selector: {app: a}, ports: [{name: a, port: 80, targetPort: http}, {name: b, port: 53, protocol: UDP}]}
- apiVersion: v1
  kind: Service
  metadata: {name: sample-lb}
  spec:
    type: LoadBalancer
    loadBalancerClass: example.com/a
    externalTrafficPolicy: Local
    loadBalancerSourceRanges: [192.0.2.0/24]
    sessionAffinity: ClientIP
    sessionAffinityConfig: {clientIP: {timeoutSeconds: 5}}
    ports: [{port: 80}]
  status: {loadBalancer: {ingress: [{ip: 192.0.2.1, ports: [{port: 80, protocol: TCP}]}]}, conditions: [*condition]}
- {apiVersion: v1, kind: Service, metadata: {name: sample-name}, spec: {type: ExternalName, externalName: a.example.com}}
- {apiVersion: v1, kind: Service, metadata: {name: sample-headless}, spec: {clusterIP: None, selector: {app: a}}}
- {apiVersion: v1, kind: Endpoints, metadata: {name: sample-own}, subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{name: a, port: 80}]}]}
- apiVersion: v1
  kind: ConfigMap
  metadata: {labels: {a: b}, annotations: {a: b}, ownerReferences: [{apiVersion: sample.example.com/v9, kind: None, name: a, uid: a}]}
  data: {a: b}
  binaryData: {c: YQ==}
- {apiVersion: v1, kind: Secret, data: {a: YQ==}, stringData: {b: c}}
- {apiVersion: v1, kind: Secret, metadata: {name: sample-tls}, type: kubernetes.io/tls, data: {tls.crt: YQ==, tls.key: YQ==}}
- {apiVersion: v1, kind: ServiceAccount, secrets: [{name: a}], imagePullSecrets: [{name: a}]}
- {apiVersion: v1, kind: Namespace, metadata: {name: sample-other}, spec: {finalizers: [kubernetes]}, status: {phase: Active}}
- apiVersion: v1
  kind: Node
  spec: {podCIDR: 192.0.2.0/24, podCIDRs: [192.0.2.0/24], providerID: "a://b", taints: [{key: a, value: b, effect: NoSchedule}]}
  status: {capacity: {cpu: "1"}, addresses: [{type: InternalIP, address: 192.0.2.1}]}
- {apiVersion: v1, kind: Event, involvedObject: {kind: Pod, namespace: sample, name: a}, reason: A, message: m, type: Normal, count: 1}
- apiVersion: events.k8s.io/v1
  kind: Event
  metadata: {name: sample-new}
  eventTime: "2024-01-01T00:00:00.000000Z"
  regarding: {kind: Pod, namespace: sample, name: a}
  series: {count: 2, lastObservedTime: "2024-01-01T00:00:01.000000Z"}
  reportingController: example.com/a
  reportingInstance: a
  action: A
  reason: B
  type: Normal
  note: m
- apiVersion: v1
  kind: LimitRange
  metadata: {namespace: sample-limits}
  spec: {limits: [{type: Container, max: {cpu: "2"}, min: {cpu: 1m}, maxLimitRequestRatio: {cpu: "4"}}, {type: PersistentVolumeClaim, max: {storage: 1Gi}}]}
- apiVersion: v1
  kind: ResourceQuota
  metadata: {namespace: sample-limits}
  spec: {hard: {pods: "9"}, scopes: [NotTerminating], scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: [a]}]}}
  status: {hard: {pods: "9"}, used: {pods: "0"}}
- {apiVersion: v1, kind: PersistentVolumeClaim, spec: {<<: *claim, selector: *selector, dataSource: {kind: PersistentVolumeClaim, name: a}}, status: {capacity: {storage: 1Gi}, allocatedResources: {storage: 1Gi}}}
- apiVersion: v1
  kind: PersistentVolume
  spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], csi: {driver: d.example.com, volumeHandle: a, nodeStageSecretRef: {name: a, namespace: a}}}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: sample-local}
  spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], local: {path: /a}, nodeAffinity: {required: *nodes}}
- apiVersion: apps/v1
  kind: Deployment
  spec: {replicas: 0, selector: *selector, template: *template, strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 10%}}}
  status: {replicas: 0}
- {apiVersion: apps/v1, kind: ReplicaSet, spec: {replicas: 0, selector: {matchLabels: {app: rs}}, template: {metadata: {labels: {app: rs}}, spec: *pod}}, status: {replicas: 0}}
- {apiVersion: apps/v1, kind: DaemonSet, spec: {selector: *selector, template: *template, updateStrategy: {rollingUpdate: {maxUnavailable: 1}}}, status: {numberReady: 0, collisionCount: 0}}
- apiVersion: apps/v1
  kind: StatefulSet
  spec:
    replicas: 0
    serviceName: a
    selector: *selector
    template: *template
    ordinals: {start: 1}
    updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 1}}
    persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}
    volumeClaimTemplates: [{metadata: {name: a}, spec: *claim}]
  status: {replicas: 0, collisionCount: 0}
- {apiVersion: apps/v1, kind: ControllerRevision, revision: 1, data: {a: b}}
- apiVersion: batch/v1
  kind: Job
  spec:
    managedBy: example.com/nobody
    completionMode: Indexed
    completions: 3
    backoffLimitPerIndex: 1
    successPolicy: {rules: [{succeededIndexes: 0-1, succeededCount: 1}]}
    podFailurePolicy: {rules: [{action: FailJob, onExitCodes: {operator: In, values: [1]}}, {action: Ignore, onPodConditions: [{type: DisruptionTarget}]}]}
    template: *job
  status: {active: 0}
- {apiVersion: batch/v1, kind: Job, metadata: {name: sample-held}, spec: {suspend: true, managedBy: example.com/nobody, template: *job}}
- {apiVersion: batch/v1, kind: CronJob, spec: {schedule: "0 0 1 1 *", suspend: true, jobTemplate: {spec: {template: *job}}}, status: {}}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {minAvailable: 1, selector: *selector}, status: {expectedPods: 0, conditions: [*condition]}}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  spec:
    scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: none}
    maxReplicas: 3
    behavior: {scaleUp: {policies: [{type: Pods, value: 1, periodSeconds: 10}]}}
    metrics:
    - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}
    - {type: External, external: {metric: {name: a, selector: *selector}, target: {type: Value, value: "1"}}}
    - {type: Object, object: {describedObject: {kind: Service, name: a}, metric: {name: a}, target: {type: Value, value: "1"}}}
    - {type: ContainerResource, containerResource: {name: cpu, container: c, target: {type: AverageValue, averageValue: 1m}}}
  status: {desiredReplicas: 0}
- {apiVersion: autoscaling/v1, kind: HorizontalPodAutoscaler, metadata: {name: sample-v1}, spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: none}, maxReplicas: 3}}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  spec:
    ingressClassName: none
    tls: [{hosts: [a.example.com], secretName: a}]
    defaultBackend: {resource: {apiGroup: example.com, kind: A, name: a}}
    rules: [{host: a.example.com, http: {paths: [{path: /a, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}]}}]
  status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}
- {apiVersion: networking.k8s.io/v1, kind: IngressClass, spec: {controller: example.com/a, parameters: {apiGroup: example.com, kind: A, name: a}}}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  spec:
    podSelector: *never
    ingress: [{from: [{namespaceSelector: *selector}], ports: [{port: 80, endPort: 90}]}]
    egress: [{to: [{ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.0/28]}}]}]
- {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, spec: {cidrs: [10.96.0.0/24]}}
- {apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: 203.0.113.7}, spec: {parentRef: {group: example.com, resource: as, name: a}}}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  addressType: IPv4
  ports: [{name: a, port: 80}]
  endpoints: [{addresses: [192.0.2.1], conditions: {ready: true}, hints: {forZones: [{name: a}], forNodes: [{name: a}]}}]
- {apiVersion: coordination.k8s.io/v1, kind: Lease, spec: {holderIdentity: a, leaseDurationSeconds: 5}}
- {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, value: 5}
- {apiVersion: node.k8s.io/v1, kind: RuntimeClass, handler: a, overhead: {podFixed: {cpu: 1m}}, scheduling: {nodeSelector: {a: b}, tolerations: [{key: a, operator: Exists}]}}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, rules: [{nonResourceURLs: [/a], verbs: [get]}]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: sample-sum}, aggregationRule: {clusterRoleSelectors: [*never]}}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, roleRef: {kind: Role, name: sample}, subjects: [{kind: ServiceAccount, name: a}, {kind: User, name: sample}]}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, roleRef: {kind: ClusterRole, name: sample}, subjects: [{kind: ServiceAccount, name: a, namespace: sample}]}
- {apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: example.com/a, parameters: {a: b}, allowedTopologies: [{matchLabelExpressions: [{key: a, values: [b]}]}]}
- {apiVersion: storage.k8s.io/v1, kind: CSIDriver, spec: {attachRequired: false, volumeLifecycleModes: [Persistent], tokenRequests: [{audience: a, expirationSeconds: 600}]}}
- {apiVersion: storage.k8s.io/v1, kind: CSINode, spec: {drivers: [{name: d.example.com, nodeID: a, topologyKeys: [a], allocatable: {count: 1}}]}}
- {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, storageClassName: a, capacity: 1Gi, nodeTopology: *selector}
- {apiVersion: storage.k8s.io/v1, kind: VolumeAttachment, spec: {attacher: d.example.com, nodeName: a, source: {persistentVolumeName: a}}, status: {attached: true}}
- {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, driverName: d.example.com, parameters: {a: b}}
- {apiVersion: resource.k8s.io/v1, kind: DeviceClass, spec: {selectors: [{cel: {expression: "device.driver == 'x'"}}], config: [{opaque: {driver: d.example.com, parameters: {a: 1}}}]}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  spec: {devices: *devices}
  status: {allocation: {devices: {results: [{request: a, driver: d.example.com, pool: a, device: a}]}}, reservedFor: [{resource: pods, name: a, uid: a}],
    devices: [{driver: d.example.com, pool: a, device: a, conditions: [*condition], data: {a: 1}, networkData: {ips: [192.0.2.1/24]}}]}
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, spec: {metadata: {labels: {a: b}}, spec: {devices: *devices}}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  spec:
    driver: d.example.com
    allNodes: true
    pool: {name: a, generation: 1, resourceSliceCount: 1}
    devices: [{name: a, attributes: {model: {string: a}, release: {version: 1.0.0}}, capacity: {memory: {value: 1Gi}}, taints: [{key: a, effect: NoSchedule}]}]
- {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, webhooks: [*hook]}
- {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingWebhookConfiguration, webhooks: [*hook]}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  spec:
    paramKind: {apiVersion: v1, kind: ConfigMap}
    matchConstraints: {resourceRules: [*rule]}
    variables: [{name: a, expression: "1"}]
    validations: [{expression: "variables.a == 1", message: m}]
    auditAnnotations: [{key: a, valueExpression: "'a'"}]
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicyBinding
  spec: {policyName: none, validationActions: [Warn], paramRef: {name: a, parameterNotFoundAction: Allow}, matchResources: {objectSelector: *never}}
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: FlowSchema
  spec:
    matchingPrecedence: 9000
    priorityLevelConfiguration: {name: global-default}
    distinguisherMethod: {type: ByUser}
    rules:
    - subjects: [{kind: User, user: {name: sample}}]
      resourceRules: [{verbs: [get], apiGroups: [""], resources: [pods], namespaces: [a]}]
      nonResourceRules: [{verbs: [get], nonResourceURLs: [/a]}]
- {apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: PriorityLevelConfiguration, spec: {type: Limited, limited: {limitResponse: {type: Queue, queuing: {queues: 16, handSize: 4, queueLengthLimit: 50}}}}}
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1.local.sample.example.com}
  spec: {group: local.sample.example.com, version: v1, groupPriorityMinimum: 1, versionPriority: 1}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: things.sample.example.com}
  spec:
    group: sample.example.com
    scope: Namespaced
    names: {plural: things, kind: Thing, shortNames: [thg], categories: [sample]}
    versions:
    - name: v1
      served: true
      storage: true
      selectableFields: [{jsonPath: .spec.mode}]
      additionalPrinterColumns: [{name: Mode, type: string, jsonPath: .spec.mode}]
      subresources: {status: {}, scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            status: {type: object, properties: {replicas: {type: integer}}}
            spec:
              type: object
              required: [mode]
              x-kubernetes-validations: [{rule: "self.replicas < 100", message: m}]
              properties:
                replicas: {type: integer, format: int32, minimum: 0, default: 1}
                mode: {type: string, enum: [a, b], x-kubernetes-validations: [{rule: self == oldSelf}]}
                when: {type: string, format: date-time, nullable: true}
                port: {x-kubernetes-int-or-string: true}
                share: {type: number, maximum: 1}
                free: {type: object, x-kubernetes-preserve-unknown-fields: true}
                inner: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
                tags: {type: array, x-kubernetes-list-type: set, items: {type: string, pattern: "^[a-z]+$"}}
                names: {type: object, additionalProperties: {type: string, maxLength: 5}}
                parts:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  items: {type: object, required: [name], properties: {name: {type: string}, size: {type: integer, default: 2}}}
- apiVersion: sample.example.com/v1
  kind: Thing
  metadata: {labels: {a: b}}
  spec: {mode: a, when: "2024-01-01T00:00:00Z", port: 1, share: 0.5, free: {a: [1]}, tags: [a], names: {a: b}, parts: [{name: a}], inner: {apiVersion: v1, kind: A, metadata: {name: a}}}
  status: {replicas: 1}
- apiVersion: authorization.k8s.io/v1
  kind: SubjectAccessReview
  metadata: {name: ""}
  spec: {user: a, resourceAttributes: {verb: list, resource: pods, fieldSelector: {requirements: [{key: a, operator: In, values: [b]}]}}}
- apiVersion: v1
  kind: Pod
  metadata:
    name: sample-bound
    labels: {app: pod, revision: "1"}
    annotations: {controller.kubernetes.io/pod-deletion-cost: "1", container.apparmor.security.beta.kubernetes.io/c: runtime/default}
  spec:
    nodeName: sample
    tolerations: [{operator: Exists}]
    automountServiceAccountToken: false
    restartPolicy: Never
    hostUsers: false
    hostnameOverride: a.b
    os: {name: linux}
    resourceClaims: [{name: r, resourceClaimName: r}]
    resources: {limits: {cpu: "4", memory: 1Gi}}
    topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule, labelSelector: *selector, matchLabelKeys: [revision]}]
    affinity:
      podAffinity:
        requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: *never, matchLabelKeys: [revision], mismatchLabelKeys: [app]}]
    initContainers:
    - {name: i, image: "pintle.local/busybox:1", restartPolicy: Always, readinessProbe: {tcpSocket: {port: 80}}, resources: {requests: {cpu: 10m}}}
    containers:
    - name: c
      image: pintle.local/busybox:1
      restartPolicy: Never
      restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [42]}}]
      env: [{name: A, valueFrom: {fileKeyRef: {volumeName: a, path: a, key: A}}}, {name: B, valueFrom: {configMapKeyRef: {name: a, key: a}}}]
      resources: {limits: {cpu: "1", memory: 10Mi, hugepages-2Mi: 2Mi}}
      volumeMounts: [{name: a, mountPath: /a, readOnly: true, recursiveReadOnly: Enabled}]
      securityContext: {procMount: Unmasked, seccompProfile: {type: Localhost, localhostProfile: a}}
    volumes: [{name: a, emptyDir: {}}]
  status:
    resourceClaimStatuses: [{name: r, resourceClaimName: r}]
    extendedResourceClaimStatus: {resourceClaimName: a, requestMappings: [{containerName: c, resourceName: cpu, requestName: a}]}
    containerStatuses:
    - name: c
      state: {running: {}}
      user: {linux: {uid: 1, gid: 1, supplementalGroups: [1]}}
      allocatedResourcesStatus: [{name: "claim:r/a", resources: [{resourceID: a, health: Healthy}]}]
- apiVersion: v1
  kind: Pod
  metadata: {name: sample-claims}
  spec:
    <<: *pod
    automountServiceAccountToken: false
    resourceClaims: [{name: r, resourceClaimTemplateName: r}]
    containers: [{name: c, image: "pintle.local/busybox:1", resources: {claims: [{name: r, request: a}]}}]
- apiVersion: v1
  kind: Pod
  metadata: {name: sample-windows}
  spec:
    <<: *pod
    automountServiceAccountToken: false
    hostNetwork: true
    os: {name: windows}
    securityContext: {windowsOptions: {hostProcess: true, runAsUserName: 'domain\user'}}
    containers: [{name: c, image: "pintle.local/busybox:1", ports: [{containerPort: 80}], securityContext: {windowsOptions: {hostProcess: true}}}]
- apiVersion: v1
  kind: Pod
  metadata: {name: sample-volumes}
  spec:
    <<: *pod
    automountServiceAccountToken: false
    volumes:
    - {name: a, awsElasticBlockStore: {volumeID: a}}
    - {name: b, azureDisk: {diskName: a, diskURI: "https://a"}}
    - {name: c, azureFile: {secretName: a, shareName: a}}
    - {name: d, cephfs: {monitors: [a]}}
    - {name: e, cinder: {volumeID: a}}
    - {name: f, fc: {targetWWNs: [a], lun: 1}}
    - {name: g, flexVolume: {driver: a}}
    - {name: h, flocker: {datasetName: a}}
    - {name: i, gcePersistentDisk: {pdName: a}}
    - {name: j, gitRepo: {repository: a}}
    - {name: k, glusterfs: {endpoints: a, path: a}}
    - {name: l, photonPersistentDisk: {pdID: a}}
    - {name: m, portworxVolume: {volumeID: a}}
    - {name: o, quobyte: {registry: "a:1", volume: a}}
    - {name: p, rbd: {monitors: [a], image: a}}
    - {name: q, scaleIO: {gateway: a, system: a, volumeName: a, secretRef: {name: a}}}
    - {name: r, storageos: {volumeName: a}}
    - {name: s, vsphereVolume: {volumePath: a}}
    - {name: t, downwardAPI: {items: [{path: a, resourceFieldRef: {containerName: c, resource: limits.memory, divisor: 1Mi}}]}}
    - name: u
      projected: {sources: [{configMap: {name: a, items: [{key: a, path: a}]}}, {downwardAPI: {items: [{path: b, fieldRef: {fieldPath: metadata.name}}]}}]}
- {apiVersion: v1, kind: PersistentVolume, metadata: {name: sample-host}, spec: {<<: *volume, hostPath: {path: /a}}, status: {phase: Available}}
- {apiVersion: v1, kind: PersistentVolume, metadata: {name: sample-nfs}, spec: {<<: *volume, nfs: {server: a, path: /a}}}
- {apiVersion: v1, kind: PersistentVolume, metadata: {name: sample-iscsi}, spec: {<<: *volume, iscsi: {targetPortal: a, iqn: "iqn.2001-04.com.example:a", lun: 0}}}
- {apiVersion: v1, kind: PersistentVolume, metadata: {name: sample-rbd}, spec: {<<: *volume, rbd: {monitors: [a], image: a}}}
- {apiVersion: v1, kind: Secret, metadata: {name: sample-docker}, type: kubernetes.io/dockerconfigjson, immutable: true, data: {.dockerconfigjson: e30=}}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  metadata: {name: sample-inline}
  spec: {attacher: d.example.com, nodeName: a, source: {inlineVolumeSpec: {accessModes: [ReadWriteOnce], csi: {driver: d.example.com, volumeHandle: a}}}}
  status: {attached: false, attachError: {message: m, errorCode: 1}}
- apiVersion: networking.k8s.io/v1
  kind: IngressClass
  metadata: {name: sample-namespaced}
  spec: {controller: example.com/a, parameters: {kind: A, name: a, scope: Namespace, namespace: a}}
- {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: sample-names}, addressType: FQDN, endpoints: [{addresses: [a.example.com]}]}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  metadata: {name: sample-shared}
  spec:
    driver: d.example.com
    perDeviceNodeSelection: true
    pool: {name: b, generation: 1, resourceSliceCount: 2}
    devices:
    - name: a
      nodeName: a
      allowMultipleAllocations: true
      bindingConditions: [Bound]
      bindingFailureConditions: [Failed]
      consumesCounters: [{counterSet: a, counters: {memory: {value: 1Gi}}}]
      capacity:
        memory: {value: "8", requestPolicy: {default: "2", validRange: {min: "2", max: "6", step: "2"}}}
        cores: {value: "4", requestPolicy: {default: "1", validValues: ["1", "2"]}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  metadata: {name: sample-counters}
  spec: {driver: d.example.com, nodeSelector: *nodes, pool: {name: b, generation: 1, resourceSliceCount: 2}, sharedCounters: [{name: a, counters: {memory: {value: 1Gi}}}]}
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicy
  spec:
    matchConstraints: {resourceRules: [*rule]}
    reinvocationPolicy: Never
    matchConditions: [{name: a, expression: "false"}]
    mutations: [{patchType: ApplyConfiguration, applyConfiguration: {expression: "Object{}"}}, {patchType: JSONPatch, jsonPatch: {expression: "[JSONPatch{op: 'remove', path: '/a'}]"}}]
- {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingAdmissionPolicyBinding, spec: {policyName: none, matchResources: {resourceRules: [*rule]}}}
- apiVersion: certificates.k8s.io/v1
  kind: ClusterTrustBundle
  metadata: {name: "example.com:a:sample"}
  spec:
    signerName: example.com/a
    trustBundle: |
      -----BEGIN CERTIFICATE-----
      MIIBODCB66ADAgECAhQdhyaNckJhBOXE4GB3322Cvfd2jTAFBgMrZXAwETEPMA0G
      A1UEAwwGc2FtcGxlMCAXDTI2MTIzMDEyMzEzMloYDzIxMjYxMjA2MTIzMTMyWjAR
      MQ8wDQYDVQQDDAZzYW1wbGUwKjAFBgMrZXADIQChhAdeM5sAZtZZznUJin5vL9xl
      nai+dLX8lKw5f9UC7qNTMFEwHQYDVR0OBBYEFCF+rqrFKLfpgq9n9fXUDZg2rbii
      MB8GA1UdIwQYMBaAFCF+rqrFKLfpgq9n9fXUDZg2rbiiMA8GA1UdEwEB/wQFMAMB
      Af8wBQYDK2VwA0EAUfwLvzFAZ51/fvsJWgfSFA/HXymS5YneWIhGSEpkucvXWl0m
      nsYS1qqVOoT2X8kH8hDFNIH6CtXbyNqc0dmfBg==
      -----END CERTIFICATE-----
- apiVersion: certificates.k8s.io/v1
  kind: PodCertificateRequest
  spec:
    {signerName: example.com/a, podName: a, podUID: a, serviceAccountName: a, serviceAccountUID: a, nodeName: a, nodeUID: a,
     unverifiedUserAnnotations: {example.com/a: b}, stubPKCS10Request: MH8wMwIBADAAMCowBQYDK2VwAyEAoYQHXjObAGbWWc51CYp+by/cZZ2ovnS1/JSsOX/VAu6gADAFBgMrZXADQQCrnwVK0V9oErhfXPoPmQZwrfd4g7cTZhkXFxVUTpLM+MJTOJWdpPCUVYLLesHL6LEh0FABs0ib9F+8si/fcyYM}
  status: {conditions: [{<<: *condition, type: Denied, status: "True"}]}
- apiVersion: resource.k8s.io/v1
  kind: DeviceTaintRule
  spec: {deviceSelector: {driver: d.example.com, pool: a, device: a}, taint: {key: a, effect: NoSchedule, timeAdded: "2024-01-01T00:00:00Z"}}
  status: {conditions: [*condition]}
- apiVersion: storagemigration.k8s.io/v1
  kind: StorageVersionMigration
  spec: {resource: {group: none.example.com, resource: nothings}}
  status: {conditions: [*condition]}
- apiVersion: certificates.k8s.io/v1
  kind: CertificateSigningRequest
  spec:
    signerName: example.com/a
    usages: [client auth]
    request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlITE1ITUNBUUF3RVRFUE1BMEdBMVVFQXd3R2MyRnRjR3hsTUZrd0V3WUhLb1pJemowQ0FRWUlLb1pJemowRApBUWNEUWdBRWJXQlJEZm9HZXBESmZRZ2IxOTEzVWV1cU4zNjB0NFo2ZER3emx5K3Fwc25kc0JzQjk4QzNodmRTClpjWEtjZ2htOVl2SitKR2h4cWhuM2xSazRHaTQzYUFBTUFvR0NDcUdTTTQ5QkFNQ0EwZ0FNRVVDSVFEVmdDMWgKZ1l1VHhYV3E1ZnE4ajRscE0vdFBzM1gwWFJXUVZHQXRyTkxYREFJZ2NBKzhSMVJUcnpjQ1BuejA0N3RxaEtnWApQUHN0eFREVVgrVGZRQW91bTAwPQotLS0tLUVORCBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K
  status: {conditions: [*condition]}
- {apiVersion: authorization.k8s.io/v1, kind: SelfSubjectAccessReview, metadata: {name: ""}, spec: {nonResourceAttributes: {verb: get, path: /a}}}
- apiVersion: authorization.k8s.io/v1
  kind: LocalSubjectAccessReview
  metadata: {name: ""}
  spec: {user: a, resourceAttributes: {namespace: sample, verb: list, resource: pods, labelSelector: {requirements: [{key: a, operator: In, values: [b]}]}}}
