// A random cluster: nodes, namespaces, what owns and protects pods, and the pods that are there already.
//
// Always holds: no two pods have started at the same time, so that upstream's choice of victims has no tie.
//
// Left out is what pintle decides otherwise on purpose, as docs/guides/scheduling.md lists it: nodes that declare no feature, volumes of in-tree
// drivers, a claim with a selected node whose driver tells its capacity, NotIn in a namespaceSelector of the pod to place, and the
// anti-affinity, empty spread selectors and ending of pods that are moved in thought. So are a claim for one pod that several use, and an
// open claim that one pod names twice.

package main

import (
	"fmt"
	"math/rand/v2"
	"slices"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// Few names, so that selectors often match.
var (
	namespaces   = []string{"shop", "bank", "lab"}
	apps         = []string{"web", "db", "cache"}
	tiers        = []string{"front", "back"}
	zones        = []string{"eu-north-a", "eu-north-b", "eu-south-a", "eu-south-b"}
	regions      = []string{"eu-north", "eu-south"}
	topologyKeys = []string{hostKey, hostKey, zoneKey, zoneKey, regionKey, "rack"}
	taintKeys    = []string{"dedicated", "spot", "broken"}
	effects      = []string{"NoSchedule", "NoExecute", "PreferNoSchedule", "PreferNoSchedule"}
)

// An image has one size everywhere: upstream believes the node that it happens to hear of first.
var images = []struct {
	name      string
	megabytes int
}{{"web:1", 40}, {"db:2", 400}, {"cache:latest", 900}, {"example.test:5000/model:latest", 2500}, {"tiny:1", 5}}

const (
	gpu       = "example.com/gpu"
	hugePages = "hugepages-2Mi"
)

type cluster struct {
	*rand.Rand
	objects []runtime.Object
	nodes   []string
	// Nodes are small and full and the pod is important, so that it must often make room.
	crowded bool
	// Pods have volumes.
	storage bool
	// The chances, in percent, that a volume is a disk that the pod names itself, and that a claim is one of another pod.
	inline, shared int
	// The claims of each namespace that more pods may use.
	claims map[string][]string
	// Those that only the pod to place may ask for once more.
	ofOnePod map[string][]string
	// The pod to place is being made.
	incoming bool
	// Counts the names that were given.
	serial int
}

func (c *cluster) chance(percent int) bool { return c.IntN(100) < percent }

func (c *cluster) between(low, high int) int { return low + c.IntN(high-low+1) }

func pick[T any](c *cluster, among ...T) T { return among[c.IntN(len(among))] }

// some is at least one of `among`, each at most once.
func some[T any](c *cluster, among ...T) []T {
	var chosen []T
	for _, at := range c.Perm(len(among))[:c.between(1, len(among))] {
		chosen = append(chosen, among[at])
	}
	return chosen
}

func (c *cluster) several(low, high int, one func() m) l {
	all := l{}
	for range c.between(low, high) {
		all = append(all, one())
	}
	return all
}

// maybe sets a field in `percent` of the cases.
func (c *cluster) maybe(percent int, object m, field string, value any) {
	if c.chance(percent) {
		object[field] = value
	}
}

func (c *cluster) name(prefix string) string {
	c.serial++
	return fmt.Sprint(prefix, "-", c.serial)
}

func (c *cluster) add(kind string, metadata, fields m) {
	c.objects = append(c.objects, stored(kind, metadata, fields))
}

// generate makes the objects of a case, the pod to place, and the configuration.
func generate(number, seed int) ([]runtime.Object, *v1.Pod, m) {
	c := &cluster{Rand: rand.New(rand.NewPCG(uint64(seed), uint64(number))), claims: map[string][]string{}}
	c.ofOnePod = map[string][]string{}
	c.crowded, c.storage = c.chance(25), c.chance(35)
	c.inline, c.shared = pick(c, 5, 15, 80), pick(c, 10, 10, 70)
	for n := range c.between(3, pick(c, 8, 20, 40)) {
		c.nodes = append(c.nodes, fmt.Sprint("node-", n))
	}
	for _, namespace := range namespaces {
		c.addNamespace(namespace)
	}
	tainted, unlabelled := pick(c, 0, 15, 40), pick(c, 0, 0, 15)
	for _, node := range c.nodes {
		c.addNode(node, tainted, unlabelled)
	}
	if c.storage {
		c.addStorage()
	}
	c.addPods()
	c.incoming = true
	pod := stored(c.podToPlace()).(*v1.Pod)
	return c.objects, pod, c.configuration()
}

func (c *cluster) addNamespace(namespace string) {
	labels, metadata := m{}, meta("", namespace)
	c.maybe(80, labels, "team", pick(c, "red", "blue"))
	metadata["labels"] = labels
	c.add("Namespace", metadata, nil)
	for _, app := range apps {
		selector := m{"app": app}
		c.maybe(25, selector, "tier", pick(c, tiers...))
		if c.chance(35) {
			spec := m{"selector": pick(c, selector, selector, m{"tier": pick(c, tiers...)}, nil), "ports": l{m{"port": 80}}}
			c.add("Service", meta(namespace, c.name("service")), m{"spec": spec})
		}
		template := m{"metadata": m{"labels": selector}, "spec": m{"containers": l{m{"name": "main", "image": app}}}}
		for _, kind := range []string{"ReplicaSet", "StatefulSet", "ReplicationController"} {
			spec := m{"selector": m{"matchLabels": selector}, "template": template}
			if kind == "ReplicationController" {
				spec["selector"] = selector
			}
			if c.chance(60) {
				c.add(kind, meta(namespace, app+"-"+namespace), m{"spec": spec})
			}
		}
	}
}

// addNode adds a node; `tainted` and `unlabelled` are chances in percent.
func (c *cluster) addNode(name string, tainted, unlabelled int) {
	labels, zone := m{}, c.IntN(len(zones))
	c.maybe(100-unlabelled/2, labels, hostKey, name)
	c.maybe(100-unlabelled, labels, zoneKey, zones[zone])
	c.maybe(100-unlabelled, labels, regionKey, regions[zone/2])
	c.maybe(unlabelled, labels, v1.LabelFailureDomainBetaZone, zones[zone])
	c.maybe(80, labels, "rack", pick(c, "r1", "r2", "r3", "r4", "r5", ""))
	c.maybe(80, labels, "disk", pick(c, "ssd", "ssd", "hdd"))
	c.maybe(80, labels, "generation", pick(c, "1", "2", "3", "10", "new"))
	taints := l{}
	for _, key := range taintKeys {
		if c.chance(tainted) {
			taints = append(taints, m{"key": key, "value": pick(c, "", "yes", "no"), "effect": pick(c, effects...)})
		}
	}
	room := m{"cpu": pick(c, "2", "3900m", "8", "16"), "memory": pick(c, "4Gi", "7900Mi", "16G", "64Gi"), "pods": "110"}
	if c.crowded {
		room["cpu"] = pick(c, "2", "2500m", "3")
	}
	c.maybe(10, room, "pods", fmt.Sprint(c.between(1, 5)))
	c.maybe(85, room, "ephemeral-storage", pick(c, "10Gi", "100Gi"))
	c.maybe(60, room, gpu, pick(c, "0", "2", "8"))
	c.maybe(50, room, hugePages, pick(c, "64Mi", "1Gi"))
	held := l{}
	for _, image := range images {
		if c.chance(35) {
			held = append(held, m{"names": l{image.name}, "sizeBytes": image.megabytes << 20})
		}
	}
	status := m{"capacity": room, "images": held, "declaredFeatures": l{"InPlacePodLevelResourcesVerticalScaling"}}
	c.maybe(60, status, "declaredFeatures", l{"RestartAllContainersOnContainerExits"})
	metadata := meta("", name)
	metadata["labels"] = labels
	c.add("Node", metadata, m{"spec": m{"taints": taints, "unschedulable": c.chance(tainted / 3)}, "status": status})
}

// addPods adds pods that run, a few that were promised a node, and budgets.
func (c *cluster) addPods() {
	low, high, wishes := 0, pick(c, 1, 3, 6), pick(c, 0, 5, 20)
	if c.crowded {
		low, high = 3, 7
	}
	var places []string
	for _, node := range c.nodes {
		places = append(places, slices.Repeat([]string{node}, c.between(low, high))...)
	}
	running, taken := map[string][]string{}, map[string]bool{}
	for at, second := range c.Perm(len(places)) {
		metadata, spec := c.pod(wishes)
		spec["nodeName"] = places[at]
		// No two pods of a node have the same port.
		first, _ := spec["initContainers"].(l)
		for _, container := range slices.Concat(spec["containers"].(l), first) {
			if ports, ok := container.(m)["ports"].(l); ok {
				port := fmt.Sprint(places[at], ":", ports[0].(m)["hostPort"])
				if taken[port] {
					delete(container.(m), "ports")
				}
				taken[port] = true
			}
		}
		status := m{"phase": "Running", "startTime": moment(second)}
		if c.chance(4) {
			c.resize(spec, status)
		}
		if c.chance(6) {
			metadata["deletionTimestamp"], metadata["deletionGracePeriodSeconds"] = moment(9000), 30
			spec["priority"] = 2_000_000_000
		}
		c.add("Pod", metadata, m{"spec": spec, "status": status})
		namespace := metadata["namespace"].(string)
		running[namespace] = append(running[namespace], metadata["name"].(string))
	}
	for range pick(c, 0, 0, 0, 0, 0, 1, 4) {
		metadata, spec := c.pod(wishes)
		spec["priority"] = pick(c, 0, 100, 5000)
		delete(spec["affinity"].(m)["podAntiAffinity"].(m), required)
		c.add("Pod", metadata, m{"spec": spec, "status": m{"phase": "Pending", "nominatedNodeName": pick(c, c.nodes...)}})
	}
	for range pick(c, 0, 2, 5) {
		namespace := c.namespace()
		status := m{"disruptionsAllowed": c.IntN(3)}
		if names := running[namespace]; len(names) > 0 {
			c.maybe(30, status, "disruptedPods", m{pick(c, names...): moment(9000)})
		}
		spec := m{"selector": c.podSelector(), "maxUnavailable": 2}
		c.add("PodDisruptionBudget", meta(namespace, c.name("budget")), m{"spec": spec, "status": status})
	}
}

// resize says that the first container has other resources than its spec asks for.
func (c *cluster) resize(spec, status m) {
	has := m{"cpu": pick(c, "50m", "1500m"), "memory": pick(c, "64Mi", "3Gi")}
	name := spec["containers"].(l)[0].(m)["name"]
	status["containerStatuses"] = l{m{"name": name, "allocatedResources": has, "resources": m{"requests": has}}}
	pending := m{"type": "PodResizePending", "status": "True", "reason": pick(c, "Infeasible", "Deferred")}
	c.maybe(50, status, "conditions", l{pending})
}
