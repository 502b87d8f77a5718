# The built-in alerts about workloads. docs/operate/alerts.md lists them.
groups:
  - name: workloads
    labels: {severity: warning}
    rules:
      # The container is not waiting for the moments in which it runs.
      - alert: PodCrashLooping
        expr: |
          max by (namespace, pod, container) (
            max_over_time(kube_pod_container_status_waiting_reason{job="kube-state-metrics", reason="CrashLoopBackOff"}[5m]))
        for: 10m
        annotations:
          summary: The container {{ $labels.container }} of the pod {{ $labels.pod }} keeps crashing.
          description: Run `pintle why -n {{ $labels.namespace }} pod/{{ $labels.pod }}`.
      - alert: RolloutStuck
        expr: |
          max by (namespace, deployment) (
            kube_deployment_status_condition{job="kube-state-metrics", condition="Progressing", status="false"})
        annotations:
          summary: The rollout of the Deployment {{ $labels.deployment }} has exceeded its progress deadline.
          description: Run `pintle why -n {{ $labels.namespace }} deployment/{{ $labels.deployment }}`.
      - alert: DeploymentLacksPods
        expr: |
          max by (namespace, deployment) (
            kube_deployment_spec_replicas{job="kube-state-metrics"} - kube_deployment_status_replicas_available) > 0
        for: 15m
        annotations:
          summary: The Deployment {{ $labels.deployment }} has fewer available pods than it should.
          description: Run `pintle why -n {{ $labels.namespace }} deployment/{{ $labels.deployment }}`.
      - alert: StatefulSetLacksPods
        expr: |
          max by (namespace, statefulset) (
            kube_statefulset_replicas{job="kube-state-metrics"} - kube_statefulset_status_replicas_ready) > 0
        for: 15m
        annotations:
          summary: The StatefulSet {{ $labels.statefulset }} has fewer ready pods than it should.
          description: Run `pintle why -n {{ $labels.namespace }} statefulset/{{ $labels.statefulset }}`.
      - alert: DaemonSetLacksPods
        expr: max by (namespace, daemonset) (kube_daemonset_status_number_unavailable{job="kube-state-metrics"}) > 0
        for: 15m
        annotations:
          summary: The DaemonSet {{ $labels.daemonset }} has no available pod on some nodes.
          description: Run `pintle why -n {{ $labels.namespace }} daemonset/{{ $labels.daemonset }}`.
      # A failed Job stays until somebody deletes it, so only recent ones count.
      - alert: JobFailed
        expr: |
          max by (namespace, job_name) (kube_job_failed{job="kube-state-metrics", condition="true"}
            unless on (namespace, job_name) kube_job_failed{job="kube-state-metrics"} offset 1d)
        annotations:
          summary: The Job {{ $labels.job_name }} has failed.
          description: Run `pintle why -n {{ $labels.namespace }} job/{{ $labels.job_name }}`, and delete the Job to resolve this alert.
      - alert: ObjectFailingOnNode
        expr: count by (namespace, kind, name) (pintle_object_failing{job="kubelet"})
        annotations:
          summary: An agent cannot process the {{ $labels.kind }} {{ $labels.name }}.
          description: The object's Events name the node, whose log has the cause. Correct or delete the object.
      - alert: AgentTaskFailing
        expr: pintle_agent_failing_tasks{job="kubelet"} > 0
        annotations:
          summary: A task of the agent on {{ $labels.node }} has panicked. Services or DNS may be out of date there.
          description: The agent's log has the cause. Undo the change that preceded the panic.
      - alert: VolumeFilling
        expr: |
          min by (namespace, persistentvolumeclaim) (
            kubelet_volume_stats_available_bytes{job="kubelet"} / kubelet_volume_stats_capacity_bytes < 0.1
              or kubelet_volume_stats_inodes_free{job="kubelet"} / kubelet_volume_stats_inodes < 0.03)
        for: 5m
        annotations:
          summary: The PVC {{ $labels.persistentvolumeclaim }} has {{ $value | humanizePercentage }} of its space or inodes left.
          description: Delete data, or raise the PVC's storage request.
