// The scenarios whose speed is measured: the shapes and counts of upstream's test/integration/scheduler_perf, and gangs.
//
// Always holds: counts are those of 5,000 nodes and shrink with fewer. Set-up pods are bound in turn to the nodes, and every
// measured pod can be placed. Nodes have the label of their host name, as in a real cluster.

package main

import (
	"fmt"

	"k8s.io/apimachinery/pkg/runtime"
)

const (
	fullNodes = 5000
	// Enough for a 99th percentile, and few enough that upstream ends all scenarios in three minutes.
	measuredPods = 1000
	gangSize     = 10
	ebsDriver    = "ebs.csi.aws.com"
)

type scenario struct {
	name      string
	zones     int
	setUpPods int
	// Each changes a plain pod.
	setUp, measured shape
	// Nodes have a limit of attached volumes.
	limits bool
	// Upstream's feature gates that are off by default.
	gates map[string]bool
}

// shape changes the pod with number `n`, and adds to the set-up what the pod refers to.
type shape func(w *workload, n int, metadata, spec m)

var scenarios = []scenario{
	{name: "SchedulingBasic", setUpPods: 1000},
	{name: "SchedulingPodAntiAffinity", setUpPods: 1000, setUp: apart, measured: apart},
	{name: "SchedulingPodAffinity", zones: 1, setUpPods: 5000, setUp: together, measured: together},
	{name: "TopologySpreading", zones: 3, setUpPods: 5000, measured: spread},
	{name: "PreemptionBasic", setUpPods: 20000, setUp: sized("900m", 0), measured: sized("3", 10)},
	{name: "SchedulingCSIPVs", setUpPods: 5000, setUp: withVolume, measured: withVolume, limits: true},
	{name: "GangScheduling", setUpPods: 1000, measured: inGang, gates: map[string]bool{"GenericWorkload": true}},
}

// workload is what both schedulers get.
type workload struct {
	SetUp []runtime.Object `json:"setUp"`
	// This pod is scheduled before the clock starts: a scheduler that has bound it is running and has seen all nodes.
	First    runtime.Object   `json:"first"`
	Measured []runtime.Object `json:"measured"`
}

func scenarioNamed(name string) scenario {
	for _, scenario := range scenarios {
		if scenario.name == name {
			return scenario
		}
	}
	check(fmt.Errorf("there is no scenario %q", name))
	return scenario{}
}

func (s scenario) load(nodes int) *workload {
	gangs := measuredPods * nodes / fullNodes / gangSize
	if gangs < 1 {
		check(fmt.Errorf("a scenario needs at least %d nodes", fullNodes*gangSize/measuredPods))
	}
	w := &workload{}
	w.add("Namespace", meta("", "sched-0"), nil)
	w.add("Namespace", meta("", "sched-1"), nil)
	for n := range nodes {
		s.addNode(w, n)
	}
	for n := range s.setUpPods * nodes / fullNodes {
		pod := w.pod(meta("sched-0", fmt.Sprint("set-up-", n)), n, s.setUp, fmt.Sprint("node-", n%nodes))
		w.SetUp = append(w.SetUp, pod)
	}
	w.First = w.pod(meta("sched-0", "first"), 0, nil, "")
	for n := range gangs * gangSize {
		w.Measured = append(w.Measured, w.pod(meta("sched-1", fmt.Sprint("measured-", n)), n, s.measured, ""))
	}
	return w
}

func (s scenario) addNode(w *workload, n int) {
	name := fmt.Sprint("node-", n)
	metadata, labels := meta("", name), m{hostKey: name}
	if s.zones > 0 {
		labels[zoneKey] = fmt.Sprint("zone-", n%s.zones)
	}
	metadata["labels"] = labels
	status := m{"capacity": m{"pods": "110", "cpu": "4", "memory": "32Gi"}, "conditions": l{m{"type": "Ready", "status": "True"}}}
	w.add("Node", metadata, m{"status": status})
	if s.limits {
		w.add("CSINode", meta("", name), m{"spec": m{"drivers": l{m{"name": ebsDriver, "nodeID": name, "allocatable": m{"count": 39}}}}})
	}
}

func (w *workload) add(kind string, metadata, fields m) {
	w.SetUp = append(w.SetUp, stored(kind, metadata, fields))
}

func (w *workload) pod(metadata m, n int, change shape, node string) runtime.Object {
	spec, status := m{"terminationGracePeriodSeconds": 0}, m{"phase": "Pending"}
	sized("100m", 0)(w, n, metadata, spec)
	if change != nil {
		change(w, n, metadata, spec)
	}
	if node != "" {
		spec["nodeName"], status = node, m{"phase": "Running", "startTime": moment(n)}
	}
	return stored("Pod", metadata, m{"spec": spec, "status": status})
}

func sized(cpu string, priority int) shape {
	return func(_ *workload, _ int, _, spec m) {
		resources := m{"limits": m{"cpu": cpu, "memory": "500Mi"}}
		spec["containers"] = l{m{"name": "pause", "image": "pause:3.10", "ports": l{m{"containerPort": 80}}, "resources": resources}}
		spec["priority"] = priority
	}
}

// alike labels a pod, and selects the pods with that label.
func alike(metadata m) m {
	metadata["labels"] = m{"color": "blue"}
	return m{"matchLabels": metadata["labels"]}
}

func requiredTerm(metadata m, key string) m {
	return m{required: l{m{"labelSelector": alike(metadata), "topologyKey": key, "namespaces": l{"sched-1", "sched-0"}}}}
}

func apart(_ *workload, _ int, metadata, spec m) {
	spec["affinity"] = m{"podAntiAffinity": requiredTerm(metadata, hostKey)}
}

func together(_ *workload, _ int, metadata, spec m) {
	spec["affinity"] = m{"podAffinity": requiredTerm(metadata, zoneKey)}
}

func spread(_ *workload, _ int, metadata, spec m) {
	constraint := m{"maxSkew": 5, "topologyKey": zoneKey, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": alike(metadata)}
	spec["topologySpreadConstraints"] = l{constraint}
}

func withVolume(w *workload, _ int, metadata, spec m) {
	namespace, pod := metadata["namespace"].(string), metadata["name"].(string)
	claim, volume, modes, size := "claim-"+pod, "volume-"+pod, l{"ReadOnlyMany"}, m{"storage": "1Gi"}
	bound := m{"phase": "Bound"}
	w.add("PersistentVolume", meta("", volume), m{"status": bound, "spec": m{
		"accessModes": modes,
		"capacity":    size,
		"csi":         m{"driver": ebsDriver, "volumeHandle": volume},
		"claimRef":    m{"namespace": namespace, "name": claim, "uid": claim},
	}})
	claimed := meta(namespace, claim)
	claimed["annotations"] = m{"pv.kubernetes.io/bind-completed": "true"}
	asked := m{"accessModes": modes, "resources": m{"requests": size}, "volumeName": volume}
	w.add("PersistentVolumeClaim", claimed, m{"status": bound, "spec": asked})
	spec["volumes"] = l{m{"name": "data", "persistentVolumeClaim": m{"claimName": claim}}}
}

func inGang(w *workload, n int, metadata, spec m) {
	name := fmt.Sprint("gang-", n/gangSize)
	if n%gangSize == 0 {
		policy := m{"gang": m{"minCount": gangSize}}
		w.add("PodGroup", meta(metadata["namespace"].(string), name), m{"spec": m{"schedulingPolicy": policy}})
	}
	spec["schedulingGroup"] = m{"podGroupName": name}
}
