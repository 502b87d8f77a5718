// Random pods: what they take, and where they want to be.

package main

import (
	"fmt"
	"slices"

	v1 "k8s.io/api/core/v1"
)

func (c *cluster) namespace() string {
	return pick(c, namespaces[0], namespaces[0], pick(c, namespaces...))
}

// podToPlace gives the arguments of `stored`.
func (c *cluster) podToPlace() (string, m, m) {
	metadata, spec := c.pod(pick(c, 5, 15, 35))
	// Many wishes at once leave no node, so one of them is made more likely.
	labels, affinity := metadata["labels"].(m), spec["affinity"].(m)
	switch c.IntN(8) {
	case 0, 1:
		spec["topologySpreadConstraints"] = c.constraints(labels)
	case 2:
		affinity[pick(c, "podAffinity", "podAntiAffinity")] = c.podAffinity(100, labels)
	case 3:
		affinity["nodeAffinity"] = c.nodeAffinity(60)
	}
	if c.crowded {
		spec["priority"] = pick(c, 10, 1000, 2_000_000_000)
		delete(spec, "resources")
		spec["containers"].(l)[0].(m)["resources"] = m{"requests": m{"cpu": pick(c, "1200m", "1800m", "2400m")}}
	}
	c.maybe(5, spec, "preemptionPolicy", "Never")
	if c.chance(3) {
		container := spec["containers"].(l)[0].(m)
		rule := m{"action": "RestartAllContainers", "exitCodes": m{"operator": "In", "values": l{42}}}
		container["restartPolicy"], container["restartPolicyRules"] = "Never", l{rule}
	}
	if c.storage {
		spec["volumes"] = c.several(1, pick(c, 1, 2, 3), func() m { return c.volume(metadata, true) })
	}
	return "Pod", metadata, m{"spec": spec, "status": m{"phase": "Pending"}}
}

// pod makes metadata and spec; `wishes` is the chance of each kind of wish, in percent.
func (c *cluster) pod(wishes int) (m, m) {
	namespace, app := c.namespace(), pick(c, apps...)
	metadata, labels := meta(namespace, c.name("pod")), m{}
	c.maybe(92, labels, "app", app)
	c.maybe(70, labels, "tier", pick(c, tiers...))
	c.maybe(60, labels, "version", pick(c, "v1", "v2"))
	metadata["labels"] = labels
	owner := pick(c, "ReplicaSet", "ReplicaSet", "StatefulSet", "ReplicationController")
	version := map[bool]string{true: "v1", false: "apps/v1"}[owner == "ReplicationController"]
	name := app + "-" + namespace
	reference := m{"apiVersion": version, "kind": owner, "name": name, "uid": name, "controller": c.chance(90)}
	c.maybe(60, metadata, "ownerReferences", l{reference})

	spec := c.demands(wishes)
	spec["priority"] = pick(c, -5, 0, 0, 0, 10, 100, 1000)
	c.maybe(2*wishes, spec, "tolerations", c.several(1, 3, c.toleration))
	c.maybe(wishes/2, spec, "nodeSelector", pick(c, m{"disk": "ssd"}, m{regionKey: regions[0]}, m{"disk": "ssd", "rack": ""}))
	c.maybe(wishes+wishes/2, spec, "topologySpreadConstraints", c.constraints(labels))
	spec["affinity"] = m{
		"nodeAffinity":    c.nodeAffinity(wishes),
		"podAffinity":     c.podAffinity(wishes, labels),
		"podAntiAffinity": c.podAffinity(wishes, labels),
	}
	if c.storage && c.chance(40) {
		spec["volumes"] = c.several(1, 2, func() m { return c.volume(metadata, false) })
	}
	return metadata, spec
}

// demands is a spec with containers, resources and ports.
func (c *cluster) demands(wishes int) m {
	containers := c.several(1, pick(c, 1, 1, 3), c.container)
	spec := m{"containers": containers}
	port := func(number int) l {
		address := pick(c, "", "", "0.0.0.0", "10.0.0.1", "10.0.0.2")
		return l{m{"containerPort": 80, "hostPort": number, "hostIP": address, "protocol": pick(c, "TCP", "TCP", "UDP")}}
	}
	c.maybe(10+wishes/2, containers[0].(m), "ports", port(pick(c, 80, 443)))
	if c.chance(25) {
		first := c.several(1, 3, c.container)
		for _, container := range first {
			c.maybe(40, container.(m), "restartPolicy", "Always")
		}
		c.maybe(25, first[0].(m), "ports", port(8080))
		spec["initContainers"] = first
	}
	if c.chance(10) {
		spec["runtimeClassName"], spec["overhead"] = "sandbox", m{"cpu": "250m", "memory": "120Mi"}
	}
	if c.chance(8) {
		// What the pod asks for as a whole must cover its containers.
		first, _ := spec["initContainers"].(l)
		for _, container := range slices.Concat(containers, first) {
			container.(m)["resources"] = pick(c, m{}, m{"requests": m{"cpu": "100m"}}, m{"requests": m{"memory": "100Mi"}})
		}
		whole := pick(c, m{"cpu": "1"}, m{"memory": "2Gi"}, m{"cpu": "1500m", "memory": "1Gi"})
		spec["resources"] = m{pick(c, "requests", "requests", "limits"): whole}
	}
	return spec
}

func (c *cluster) container() m {
	requests, limits := m{}, m{}
	c.maybe(80, requests, "cpu", pick(c, "0", "50m", "100m", "250m", "333m", "500m", "1"))
	c.maybe(80, requests, "memory", pick(c, "0", "64Mi", "100M", "500Mi", "1Gi", "1.5Gi"))
	c.maybe(12, requests, "ephemeral-storage", pick(c, "1Gi", "6Gi"))
	c.maybe(8, limits, gpu, fmt.Sprint(c.IntN(3)))
	if len(requests) > 1 {
		c.maybe(5, limits, hugePages, pick(c, "32Mi", "128Mi"))
	}
	image := pick(c, pick(c, images...).name, pick(c, images...).name, "cache", "example.test:5000/model", "other:1")
	return m{"name": c.name("container"), "image": image, "resources": m{"requests": requests, "limits": limits}}
}

func (c *cluster) toleration() m {
	toleration := pick(c,
		m{"key": pick(c, taintKeys...), "operator": "Exists"},
		m{"key": pick(c, taintKeys...), "operator": "Equal", "value": pick(c, "yes", "no")},
		m{"key": pick(c, taintKeys...), "value": pick(c, "", "yes")},
		m{"key": v1.TaintNodeUnschedulable, "operator": "Exists"},
		m{"operator": "Exists"},
	)
	c.maybe(60, toleration, "effect", pick(c, effects...))
	return toleration
}

func expression(key, operator string, values ...string) m {
	return m{"key": key, "operator": operator, "values": values}
}

func (c *cluster) nodeAffinity(wishes int) m {
	affinity := m{}
	term := pick(c, c.nodeTerm, c.nodeTerm, c.nodeTerm, c.namingTerm)
	c.maybe(wishes, affinity, required, m{"nodeSelectorTerms": c.several(1, 3, term)})
	c.maybe(wishes+wishes/2, affinity, preferred, c.several(1, 3, func() m {
		return m{"weight": c.between(1, 100), "preference": c.nodeTerm()}
	}))
	return affinity
}

func (c *cluster) nodeTerm() m {
	term := m{}
	c.maybe(80, term, "matchExpressions", c.several(1, 2, func() m {
		return pick(c,
			expression(zoneKey, pick(c, "In", "NotIn"), some(c, zones...)...),
			expression("disk", pick(c, "In", "NotIn"), pick(c, "ssd", "hdd")),
			expression(pick(c, "rack", "disk"), pick(c, "Exists", "Exists", "DoesNotExist")),
			expression("generation", pick(c, "Gt", "Lt"), pick(c, "1", "2", "4")),
		)
	}))
	c.maybe(25, term, "matchFields", c.several(1, pick(c, 1, 1, 2), func() m {
		return expression("metadata.name", pick(c, "In", "In", "NotIn"), pick(c, "absent", c.nodes[0], pick(c, c.nodes...)))
	}))
	return term
}

// namingTerm lets PreFilter name the nodes; two names in a term contradict each other.
func (c *cluster) namingTerm() m {
	return m{"matchFields": c.several(1, 2, func() m { return expression("metadata.name", "In", pick(c, c.nodes...)) })}
}

// podSelector is sometimes nil, which matches no pod, and sometimes empty, which matches all.
func (c *cluster) podSelector() m {
	if c.chance(8) {
		return pick(c, nil, m{})
	}
	return pick(c,
		m{"matchLabels": m{"app": pick(c, apps...)}},
		m{"matchLabels": m{"app": pick(c, apps...)}},
		m{"matchLabels": m{"app": pick(c, apps...), "tier": pick(c, tiers...)}},
		m{"matchExpressions": l{expression("app", pick(c, "In", "In", "NotIn"), some(c, apps...)...)}},
		m{"matchExpressions": l{expression("tier", pick(c, "Exists", "DoesNotExist"))}},
	)
}

// byVersion adds `field`, a list of label keys, and merges the pod's value into the selector as the API server does.
func (c *cluster) byVersion(term, labels m, field, operator string) {
	selector := term["labelSelector"].(m)
	if selector == nil {
		return
	}
	term[field] = l{"version"}
	if version, ok := labels["version"].(string); ok {
		others, _ := selector["matchExpressions"].(l)
		selector["matchExpressions"] = append(others, expression("version", operator, version))
	}
}

func (c *cluster) podAffinity(wishes int, labels m) m {
	term := func() m {
		term := m{"topologyKey": pick(c, topologyKeys...), "labelSelector": c.podSelector()}
		c.maybe(25, term, "namespaces", some(c, namespaces...))
		c.maybe(25, term, "namespaceSelector", pick(c,
			m{},
			m{"matchLabels": m{"team": pick(c, "red", "blue")}},
			m{"matchExpressions": l{expression(v1.LabelMetadataName, map[bool]string{true: "In", false: "NotIn"}[c.incoming], pick(c, namespaces...))}},
		))
		if c.chance(10) {
			c.byVersion(term, labels, "matchLabelKeys", "In")
		} else if c.chance(10) {
			c.byVersion(term, labels, "mismatchLabelKeys", "NotIn")
		}
		return term
	}
	affinity := m{}
	c.maybe(wishes*2/3, affinity, required, c.several(1, pick(c, 1, 2), term))
	c.maybe(wishes, affinity, preferred, c.several(1, 3, func() m {
		return m{"weight": c.between(1, 100), "podAffinityTerm": term()}
	}))
	return affinity
}

// constraints are spread constraints; without `labels` they are a configuration's, which have no selector.
func (c *cluster) constraints(labels m) l {
	all, seen := l{}, map[string]bool{}
	for range c.between(1, 3) {
		key, when := pick(c, topologyKeys...), pick(c, "DoNotSchedule", "ScheduleAnyway")
		if seen[key+when] {
			continue
		}
		seen[key+when] = true
		constraint := m{"topologyKey": key, "whenUnsatisfiable": when, "maxSkew": pick(c, 1, 1, 2, 5)}
		c.maybe(30, constraint, "nodeAffinityPolicy", pick(c, "Honor", "Ignore"))
		c.maybe(30, constraint, "nodeTaintsPolicy", pick(c, "Honor", "Ignore"))
		if when == "DoNotSchedule" {
			c.maybe(25, constraint, "minDomains", c.between(1, 6))
		}
		if labels != nil {
			selector := c.podSelector()
			if when == "DoNotSchedule" && selector != nil && len(selector) == 0 {
				selector = nil
			}
			constraint["labelSelector"] = selector
			if c.chance(20) {
				c.byVersion(constraint, labels, "matchLabelKeys", "In")
			}
		}
		all = append(all, constraint)
	}
	return all
}
